"""The node's part: an IMAP connection and an event stream for each customer. All functions run in threads."""

import email.policy
import imaplib
import ssl
from contextlib import closing

from django.conf import settings
from django.db import connection
from django.db.models import Max
from django.utils.crypto import salted_hmac

from inbox.models import Customer, Event, Mail
from pydrm import HttpStream, Permanent, Resource, ResourceManager, Temporary


def customers():
    # Django only closes a database connection after a request. This isn't one.
    with closing(connection):
        rows = list(Customer.objects.all())
    for customer in rows:
        # New credentials change the definition, which reconnects.
        # The password itself stays in the database.
        credentials = f"{customer.login}:{customer.password}"
        version = salted_hmac("inbox", credentials).hexdigest()[:12]
        values = {"customer": customer.pk, "version": version}
        budget = f"customer-{customer.pk}"
        yield Resource(
            f"mailbox-{customer.pk}",
            kind="mailbox",
            budget=budget,
            **values,
        )
        yield HttpStream(
            f"feed-{customer.pk}",
            url=settings.FEED_URL,
            on_connect=log_in,
            on_message=store_event,
            decode="json",
            idle_timeout=settings.PROVIDER_TIMEOUT,
            budget=budget,
            values=values,
        )


def log_in(connect):
    with closing(connection):
        customer = Customer.objects.get(pk=connect.resource["customer"])
        last = customer.event_set.aggregate(last=Max("seq", default=0))["last"]
    connect.headers["Authorization"] = f"Bearer {customer.login}:{customer.password}"
    connect.hold.resume_from(str(last))


def store_event(event):
    with closing(connection):
        Event.objects.get_or_create(
            customer_id=event.resource["customer"],
            seq=event.id,
            defaults={"data": event.data},
        )


def mailbox(hold):
    def search(text):
        imap.literal = text.encode()  # sent as data, so it cannot inject a command
        return uids("CHARSET", "UTF-8", "TEXT")

    def uids(*query):
        status, found = imap.uid("SEARCH", *query)
        if status != "OK":
            raise Temporary("the server rejected a search")
        return sorted(map(int, found[0].split()))

    with closing(connection):
        customer = Customer.objects.get(pk=hold.resource["customer"])
    with open_imap() as imap:
        try:
            imap.login(customer.login, customer.password)
        except imaplib.IMAP4.error as error:
            # Repeating a wrong password could lock the account. Other errors are retried.
            if "AUTHENTICATIONFAILED" not in str(error):
                raise
            cause = "wrong login or password"
            raise Permanent(cause, origin="third_party", cause=cause) from None
        imap.select("INBOX", readonly=True)
        key = {"customer": customer, "uid_validity": int(imap.response("UIDVALIDITY")[1][0])}
        with closing(connection):
            last = Mail.objects.filter(**key).aggregate(last=Max("uid", default=0))["last"]
        hold.on_send(search, in_wait=True)  # imaplib is not thread-safe
        hold.ready()
        while not hold.releasing:
            # "N:*" matches the newest mail even if its UID is below N.
            for uid in [uid for uid in uids("UID", f"{last + 1}:*") if uid > last]:
                if hold.wait(0):
                    return
                store_mail(imap, uid, key)
                hold.note_message()
                last = uid
            hold.wait(settings.IMAP_POLL)


def store_mail(imap, uid, key):
    status, parts = imap.uid("FETCH", str(uid), "(BODY.PEEK[HEADER])")
    if status != "OK":
        raise Temporary("the server rejected a fetch")
    for _, header in [part for part in parts if isinstance(part, tuple)]:  # none if it was just deleted
        subject = email.message_from_bytes(header, policy=email.policy.default).get("Subject", "")
        with closing(connection):
            Mail.objects.get_or_create(**key, uid=uid, defaults={"subject": subject.replace("\0", "")})


def open_imap():
    host, port, timeout = settings.IMAP_HOST, settings.IMAP_PORT, settings.PROVIDER_TIMEOUT
    if settings.IMAP_TLS:
        context = ssl.create_default_context()
        return imaplib.IMAP4_SSL(host, port, ssl_context=context, timeout=timeout)
    return imaplib.IMAP4(host, port, timeout=timeout)


def make_node():
    drm = ResourceManager.load()
    drm.source("customers", poll=60)(customers)
    drm.on_connect(log_in)
    drm.on_message(store_event)
    drm.handler("mailbox", mailbox, guard_ports=[settings.IMAP_PORT], guarded=True)
    return drm
