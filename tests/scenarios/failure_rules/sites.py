"""
The rows of the matrix: each place where the app's code runs, and each built-in kind facing its server.

To cover a new kind, add it to `ThirdParty` and to `SITES`. To cover a new hook, add a `Site`.
"""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace

import attrs

from pydrm import Reconnect

# When a site is called.
OPENING, MESSAGE, REQUEST, AFTER, RELEASE = "opening", "message", "request", "after", "release"


@attrs.frozen
class Site:
    """
    Attributes:
        name: The hook, or "server" for the third party.
        when: Before the resource works, for a message, at the app's request, after an attempt, or at the release.
        register: Called with a manager, the app's code and a `Cell`. Returns the fields that refer to that code.
        forms: How the app's code is written. "loop" is a plain function that runs on the event loop.
    """

    name: str
    kind: str
    when: str
    register: Callable = attrs.field(repr=False)
    forms: tuple[str, ...] = ("async", "def")


def named(hook, field=None, **options):
    """A function that a resource names in one of its fields."""

    def register(drm, code, cell):
        getattr(drm, hook)("code", **options)(code)
        return {field or hook: "code"}

    return register


def hold_hook(name):
    def register(drm, code, cell):
        getattr(drm, name)(code)
        return handler(drm, None, cell)

    return register


def handler(drm, code, cell, method=None, is_blocking=False):
    """A function handler that calls *code* while it opens, or passes it to a *method* of its hold."""

    def begin(hold):
        cell.record_request()
        if method:
            getattr(hold, method)(code)

    async def run(hold):
        begin(hold)
        if code and not method:
            await code(hold)
        hold.ready()
        while not cell.is_asked_to_reconnect():
            await asyncio.sleep(0.5)
        raise Reconnect("asked to")

    def run_blocking(hold):
        begin(hold)
        if not method:
            code(hold)
        hold.ready()
        while not hold.wait(0.5):
            if cell.is_asked_to_reconnect():
                raise Reconnect("asked to")

    is_blocking = is_blocking or (code and cell.form in ("def", "loop"))
    drm.handler("custom", guarded=True)(run_blocking if is_blocking else run)
    return {}


def deliverer(on_error):
    """A callback to which a function handler passes the same two messages in each run."""

    def register(drm, code, cell):
        async def run(hold):
            cell.record_request()
            deliver = hold.deliverer("code")
            hold.ready()
            await asyncio.gather(*map(deliver, (1, 2)))
            await asyncio.Event().wait()

        drm.on_message("code", on_error=on_error)(code)
        drm.handler("custom", guarded=True)(run)
        return {}

    return register


def hold_method(name, is_blocking=False):
    return lambda drm, code, cell: handler(drm, code, cell, name, is_blocking)


def class_method(name):
    def register(drm, code, cell):
        async def open(self, hold):
            cell.record_request()

        methods = {"open": open, "close": _nothing, "close_failed": _nothing, name: code}
        drm.handler("custom", type("Handler", (), methods), guarded=True)
        return {}

    return register


def source_method(name):
    def register(drm, code, cell):
        async def fetch_resources(self):
            cell.record_request()

        drm.source("plugin", type("Source", (), {"fetch_resources": fetch_resources, name: code}))
        return {"allow_empty": True}

    return register


def interceptor(drm, code, cell):
    drm.on_connect("code")(lambda connect: connect.intercept(lambda data: code(SimpleNamespace(data=data))))
    return {"on_connect": "code"}


def server(drm, code, cell):
    if cell.site.kind != "http_poll":
        return {}

    @drm.on_message
    async def note(response):
        cell.later_messages.append(response.data)

    return {"on_change": "note"}


async def _nothing(*arguments):
    pass


CONNECTED = ("websocket", "http_stream")
CALLBACKS = {**dict.fromkeys((*CONNECTED, "redis_pubsub", "redis_stream"), "on_message"), "http_poll": "on_change"}

SITES = [
    Site("handler", "custom", OPENING, handler),
    Site("open", "custom", OPENING, class_method("open"), ("async", "loop")),
    Site("close", "custom", RELEASE, class_method("close"), ("async", "loop")),
    Site("on_assigned", "custom", OPENING, hold_hook("on_assigned")),
    Site("on_released", "custom", RELEASE, hold_hook("on_released")),
    Site("on_send", "custom", REQUEST, hold_method("on_send")),
    Site("on_reconnect", "custom", REQUEST, hold_method("on_reconnect"), ("async", "loop")),
    Site("before_close", "custom", RELEASE, hold_method("before_close"), ("async",)),
    Site("before_close+thread", "custom", RELEASE, hold_method("before_close", is_blocking=True), ("async",)),
    Site("setup", "source.plugin", OPENING, source_method("setup")),
    Site("fetch_resources", "source.plugin", OPENING, source_method("fetch_resources")),
    Site("tear_down", "source.plugin", RELEASE, source_method("tear_down")),
    Site("on_attempt", "webhook", AFTER, lambda drm, code, cell: drm.on_attempt(code) and {}),
    *(Site("on_connect", kind, OPENING, named("on_connect"), ("async", "def", "yield")) for kind in CONNECTED),
    Site("intercept", "websocket", MESSAGE, interceptor, ("loop",)),
    *(Site("on_request", kind, OPENING, named("on_request")) for kind in ("http_poll", "webhook")),
    *(Site("on_message", kind, MESSAGE, named("on_message", field)) for kind, field in CALLBACKS.items()),
    *(
        Site("on_message+retry", kind, MESSAGE, named("on_message", field, on_error="retry"))
        for kind, field in CALLBACKS.items()
    ),
    Site("on_message", "custom", MESSAGE, deliverer("skip")),
    Site("on_message+retry", "custom", MESSAGE, deliverer("retry")),
    *(Site("server", kind, OPENING, server, ("",)) for kind in (*CALLBACKS, "webhook", "source.http")),
]
