"""The exceptions to the rules of the columns. Each has a row of the same name in the table of docs/failures.md."""

from tests.scenarios.failure_rules.sites import AFTER, CONNECTED, MESSAGE, RELEASE

STEERING = ("Temporary", "delay", "Permanent", "Elsewhere", "Reconnect")
BUGS = ("KeyError", "CancelledError", "StopIteration", "exit in thread")
ERRORS = (*STEERING, *BUGS)
RELEASES = ("move", "stop", "last stop")

# Each function takes a site, a form and the name of an event. It returns the expected result if the exception applies.


def _retries(site):
    """Return whether a failed message is retried at *site*. The plain custom site has `on_error="skip"`."""
    return site.name == "on_message+retry" or (site.name == "on_message" and site.kind not in ("custom", "http_poll"))


def task_group(site, form, event):
    if site.name == "on_send":
        return event.startswith("grouped") and "caller: unknown"
    if event == "grouped Reconnect":
        return site.name == "on_message+retry" and "retries"
    return event == "grouped Permanent" and _retries(site) and "retries"


def exit_on_loop(site, form, event):
    return event == "exit on loop" and "exits"


def interceptor(site, form, event):
    return site.name == "intercept" and event in ERRORS and "logs"


def callback(site, form, event):
    if site.when != MESSAGE or event not in ERRORS or (event == "Reconnect" and site.kind in (*CONNECTED, "custom")):
        return None
    if site.name == "on_message" and event == "KeyError" and site.kind in (*CONNECTED, "redis_pubsub"):
        return "logs"  # a live feed doesn't wait for bad data
    if _retries(site):
        return {"Permanent": "logs", "Elsewhere": "retries", "Reconnect": "retries"}.get(event)
    if site.kind == "http_poll":  # the next poll reports the change again
        return event != "delay" and "repeats"
    return "logs"


def callback_at_release(site, form, event):
    # A live feed gets additional time for its backlog.
    is_overdue = site.when == MESSAGE and site.kind == "redis_stream" and event == "overdue move"
    return is_overdue and form == "async" and "is cancelled"


def handler_at_release(site, form, event):
    is_connecting = site.name == "server" and site.kind not in ("http_poll", "webhook", "source.http")
    is_handler = site.name in ("handler", "open") and form == "async"
    return (is_handler or is_connecting) and event in (*RELEASES, "overdue move") and "is cancelled"


def overdue_thread(site, form, event):
    if event != "slow move" or form != "def" or site.kind.startswith("source") or site.when == AFTER:
        return None
    return "finishes without on_released" if site.name == "on_assigned" else "finishes"


def sender(site, form, event):
    return (
        site.name == "on_send" and event in ERRORS and ("caller: refused" if event in STEERING else "caller: unknown")
    )


def reconnector(site, form, event):
    if site.name != "on_reconnect":
        return None
    return "reopens" if event in (*ERRORS, "hang") else event in (*RELEASES, "overdue move") and "is cancelled"


def closing(site, form, event):
    return site.when == RELEASE and event in ERRORS and "logs"


def attempt_hook(site, form, event):
    if site.when == AFTER and event in ("overdue move", "slow move"):
        return "overlaps" if form == "def" else "is cancelled"
    return site.when == AFTER and event in ERRORS and "logs"


def webhook(site, form, event):
    return site.kind == "webhook" and site.when != AFTER and event in ("Permanent", "410") and "paused"


def gone(site, form, event):
    return site.kind in ("http_poll", "source.http") and event == "410" and "retries"


def source(site, form, event):
    if not site.kind.startswith("source"):
        return None
    if site.when == RELEASE:
        return event == "slow move" and form == "def" and "overlaps"
    if event in (*RELEASES, "overdue move", "slow move"):
        return "overlaps" if form == "def" else "is cancelled"
    return event == "Permanent" and "retries"


EXCEPTIONS = {
    "A task group in a callback or sender": task_group,
    "`SystemExit` on the event loop": exit_on_loop,
    "An interceptor": interceptor,
    "A message callback": callback,
    "A message callback at a release": callback_at_release,
    "A handler at a release": handler_at_release,
    "A plain `def` that is overdue": overdue_thread,
    "`on_send`": sender,
    "`on_reconnect`": reconnector,
    "`on_released` and other code that closes": closing,
    "`on_attempt`": attempt_hook,
    "A webhook": webhook,
    "A poll or an HTTP source": gone,
    "A source": source,
}


def expected(site, form, event):
    """Return the right result of a cell, and the name of its exception or None."""
    for name, exception in EXCEPTIONS.items():
        # The other exceptions don't distinguish a group from its member.
        if result := exception(site, form, event.name.removeprefix("" if exception is task_group else "grouped ")):
            return result, name
    return event.rule, None
