import asyncio
import contextlib
import socket
import threading
import time

import django.test
import pytest
from django.conf import settings
from django.contrib.auth.models import User
from inbox import models
from inbox.models import Customer, Event, Mail
from inbox.node import log_in, make_node, store_event
from provider import Provider

from pydrm import Client
from pydrm.testing.ports import Ports


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture
def provider(monkeypatch):
    provider, started, stop = Provider(), threading.Event(), threading.Event()

    async def serve():
        async with provider.serve():
            started.set()
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=asyncio.run, args=[serve()])
    thread.start()
    assert started.wait(60)
    monkeypatch.setattr(settings, "FEED_URL", provider.feed_url)
    monkeypatch.setattr(settings, "IMAP_HOST", "127.0.0.1")
    monkeypatch.setattr(settings, "IMAP_TLS", False)
    monkeypatch.setattr(settings, "IMAP_PORT", provider.imap_port)
    monkeypatch.setattr(settings, "IMAP_POLL", 0.2)
    yield provider
    stop.set()
    thread.join()


@pytest.fixture
def start_node(provider, pydrm_node, pydrm_client, monkeypatch):
    monkeypatch.setenv("PYDRM_CLUSTER", "inbox")
    monkeypatch.setenv("PYDRM_NODE", "a")
    monkeypatch.delenv("PYDRM_ADMIN", raising=False)

    def start():
        client = pydrm_client(pydrm_node(make_node()))
        until(lambda: states(client).get("customers") == "open")
        return client

    return start


@pytest.fixture
def browser():
    browser = django.test.Client(SERVER_NAME="localhost")
    browser.force_login(User.objects.create_superuser("admin"))
    return browser


def states(client):
    return {row["id"]: row["state"] for row in client.resources()}


def test_repeated_event_is_stored_once_and_the_stream_resumes_after_it(pydrm_message, pydrm_connect):
    [customer] = Customer.objects.bulk_create([Customer(login="ann", password="secret")])
    event = pydrm_message({"subject": "hi"}, kind="http_stream", event_id="7", customer=customer.pk)
    connect = pydrm_connect(kind="http_stream", customer=customer.pk)

    store_event(event.blocking())
    store_event(event.blocking())
    log_in(connect)

    assert list(Event.objects.values_list("seq", "data")) == [(7, {"subject": "hi"})]
    assert connect.hold.last_checkpoint == "7"


def test_corrected_password_connects_and_the_mailbox_can_be_searched(start_node, provider, browser):
    client = start_node()
    browser.post("/admin/inbox/customer/add/", {"login": "ann", "password": "wrong"})
    pk = Customer.objects.get().pk
    until(lambda: states(client).get(f"mailbox-{pk}") == "failed")
    row = client.resource(f"mailbox-{pk}")
    assert (row["origin"], row["cause"]) == ("third_party", "wrong login or password")
    assert browser.get(f"/customers/{pk}/search?q=invoice").status_code == 503

    browser.post(f"/admin/inbox/customer/{pk}/change/", {"login": "ann", "password": "secret"})
    provider.subjects["ann"] += ["hello", "invoice for Zoë"]

    until(lambda: Mail.objects.count() == Event.objects.count() == 2)
    assert [mail.subject for mail in Mail.objects.order_by("uid")] == provider.subjects["ann"]
    assert browser.get(f"/customers/{pk}/search", {"q": "Zoë"}).json() == {"uids": [2]}
    assert browser.get(f"/customers/{pk}/search", {"q": "x\r\nA LOGOUT"}).json() == {"uids": []}


def test_row_cannot_be_changed_to_another_account(start_node, browser):
    [customer] = Customer.objects.bulk_create([Customer(login="ann", password="secret")])
    start_node()

    browser.post(f"/admin/inbox/customer/{customer.pk}/change/", {"login": "bob", "password": "new"})

    assert list(Customer.objects.values_list("login", "password")) == [("ann", "new")]


def test_save_succeeds_while_no_node_is_up(start_node, provider, browser, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setattr(models, "client", Client(f"127.0.0.1:{closed.getsockname()[1]}"))

        assert browser.post("/admin/inbox/customer/add/", {"login": "ann", "password": "secret"}).status_code == 302

    start_node()
    until(lambda: provider.connections.total() == 2)


def test_bulk_deletion_closes_its_connections(start_node, provider, browser):
    customers = Customer.objects.bulk_create(Customer(login=f"c{number}", password="secret") for number in range(20))
    start_node()
    until(lambda: provider.connections.total() == 40)

    selected = [customer.pk for customer in customers[2:]]
    browser.post("/admin/inbox/customer/", {"action": "delete_selected", "_selected_action": selected, "post": "yes"})

    until(lambda: {login for _, login in +provider.connections} == {"c0", "c1"})


def test_three_nodes_store_each_message_once_when_one_leaves(provider, monkeypatch):
    logins = [f"c{number}" for number in range(3)]
    Customer.objects.bulk_create(Customer(login=login, password="secret") for login in logins)

    def send_and_wait(count):
        for login in logins:
            provider.subjects[login].append(login)
        until(lambda: Mail.objects.count() == Event.objects.count() == count * len(logins))

    async def scenario(address):
        async with contextlib.AsyncExitStack() as stack:
            nodes = {}
            for name in "abc":
                with monkeypatch.context() as patch:
                    patch.setenv("PYDRM_CLUSTER", "inbox")
                    patch.setenv("PYDRM_NODE", name)
                    patch.setenv("PYDRM_PEERS", f"a={address}")
                    patch.setenv(*(("PYDRM_BIND", address) if name == "a" else ("PYDRM_ROLE", "worker")))
                    nodes[name] = await stack.enter_async_context(make_node())
            await asyncio.to_thread(send_and_wait, 1)
            await nodes["a"].balance()
            await asyncio.to_thread(until, lambda: {row["holder"] for row in nodes["a"].resources()} >= set(nodes))

            await nodes["b"].stop()

            await asyncio.to_thread(send_and_wait, 2)

    with Ports() as ports:
        asyncio.run(scenario(f"127.0.0.1:{ports.reserve()}"))

    expected = sorted((login, login) for login in logins * 2)
    assert sorted(Mail.objects.values_list("customer__login", "subject")) == expected
    assert sorted(Event.objects.values_list("customer__login", "data__subject")) == expected


def test_slow_customer_delays_no_other(start_node, provider, monkeypatch):
    slow, _ = Customer.objects.bulk_create(Customer(login=login, password="secret") for login in ("ann", "bob"))
    is_waiting, unlocked = threading.Event(), threading.Event()
    get_or_create = Event.objects.get_or_create

    def with_locked_row(customer_id, **fields):
        if customer_id == slow.pk:
            is_waiting.set()
            unlocked.wait(120)
        return get_or_create(customer_id=customer_id, **fields)

    monkeypatch.setattr(Event.objects, "get_or_create", with_locked_row)
    start_node()
    provider.subjects["ann"].append("first")
    assert is_waiting.wait(60)

    provider.subjects["bob"].append("second")

    until(lambda: [event.data for event in Event.objects.all()] == [{"subject": "second"}])
    unlocked.set()
    until(lambda: Event.objects.count() == 2)


@pytest.mark.parametrize("outage", ["fail", "hang"])
def test_outage_is_shown_and_loses_nothing(outage, start_node, provider, monkeypatch):
    monkeypatch.setattr(settings, "PROVIDER_TIMEOUT", 2)
    [customer] = Customer.objects.bulk_create([Customer(login="ann", password="secret")])
    client, ids = start_node(), [f"mailbox-{customer.pk}", f"feed-{customer.pk}"]
    until(lambda: provider.connections.total() == 2)

    provider.outage = outage
    provider.subjects["ann"].append("meanwhile")
    for id in ids:
        until(lambda id=id: client.resource(id)["failing_since"])
    provider.outage = None

    until(lambda: Mail.objects.count() == Event.objects.count() == 1)
    until(lambda: not any(client.resource(id)["failing_since"] for id in ids))
