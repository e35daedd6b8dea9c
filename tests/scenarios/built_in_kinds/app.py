"""The application's hooks and callbacks, async and blocking. They record their calls, and fail on request."""

import asyncio
import contextlib
import threading
from collections import Counter

from pydrm import Reconnect


class App:
    """
    The application's side of one resource.

    Attributes:
        handled: How often the callback has succeeded for each number.
        seen: The numbers for which the callback has raised Reconnect, which is a way to handle a message.
        credentials: What the hooks put in the header X-Credentials.
        next_errors: The exception class that the next "hook" or "callback" raises.
        broken: "hook" or "callback", if that always raises.
        errors_at: When it has raised, on the event loop's clock.
        is_assigned: True from `on_assigned` until `on_released`.
    """

    def __init__(self, trace, may_be_cancelled):
        self.trace = trace
        self.handled, self.credentials, self.next_errors = Counter(), 0, {}
        self.seen, self.is_assigned = set(), False
        self.broken, self.errors_at, self._loop = None, [], asyncio.get_running_loop()
        self._may_be_cancelled = may_be_cancelled
        self._running = 0

    @contextlib.contextmanager
    def callback(self, message):
        number = message.data["n"]
        try:
            with self.call("callback", message.hold, number):
                yield
        except Reconnect:
            if message.resource.kind in ("websocket", "http_stream"):
                self.seen.add(number)
            raise
        if number:
            self.handled[number] += 1

    @contextlib.contextmanager
    def batch(self, messages):
        """Store all *messages* or none, as a transaction does."""
        numbers = [message.data["n"] for message in messages]
        with self.call("callback", messages[0].hold, numbers):
            yield
        self.handled.update(numbers)

    @contextlib.contextmanager
    def hook(self, request):
        with self.call("hook", request.hold):
            request.headers["X-Credentials"] = str(self.credentials)
            yield

    @contextlib.contextmanager
    def call(self, name, hold, detail=""):
        """Check the rules that apply to every call, and raise its planned error at the end."""
        self.trace.note(f"{name} on {hold.node} {detail}")
        if not self.is_assigned:
            self.trace.violate(f"{name} ran after on_released")
        if self._running:
            self.trace.violate("two calls ran at once")
        self._running += 1
        try:
            yield
        except asyncio.CancelledError:
            self.trace.note("cancelled")
            if not self._may_be_cancelled:
                self.trace.violate(f"a short {name} was cancelled")
            raise
        finally:
            self._running -= 1
        error = self.next_errors.pop(name, None)
        if name == self.broken:
            error = ConnectionRefusedError
            self.errors_at.append(self._loop.time())
        self.trace.note(f"raises {error.__name__}" if error else "returns")
        if error:
            raise error("planted")


def register(apps, drm):
    """Register the functions that the resources name. *apps* has the `App` of each resource by its id."""
    _register_both_forms(apps, lambda name: drm.on_message(name, on_error="retry"), App.callback)
    _register_both_forms(apps, lambda name: drm.on_message(f"skip {name}", on_error="skip"), App.callback)
    _register_both_forms(apps, lambda name: drm.on_message(f"batch {name}", on_error="retry", batch=6), App.batch)
    _register_both_forms(apps, drm.on_request, App.hook)
    log_in = _register_both_forms(apps, drm.on_connect, App.hook)

    @drm.on_connect("yield")
    async def enclose(connect):
        app = apps[connect.resource.id]
        await log_in(connect)
        yield
        with app.call("cleanup", connect.hold):
            await asyncio.sleep(app.trace.latency_s())

    @drm.on_connect("intercept")
    async def intercept(connect):
        await log_in(connect)

        @connect.intercept
        def consume(data):
            if is_consumed := data["n"] % 5 == 0:
                apps[connect.resource.id].handled[data["n"]] += 1
            return is_consumed

    @drm.on_message("next")
    async def next_page(response):
        return {"params": {"after": response.data["n"]}} if response.data["n"] else {"later": True}

    @drm.on_assigned
    async def assigned(hold):
        app = apps[hold.resource.id]
        # `Link.release` reopens the resource under the same fencing token, which a real release never does.
        drm._node.agent._checkpoints._final_checkpoints.pop(hold.token, None)
        await asyncio.sleep(app.trace.latency_s())
        if app.is_assigned:
            app.trace.violate("on_released was not called")
        app.is_assigned = True
        app.trace.note(f"assigned to {hold.node}")

    @drm.on_released
    async def released(hold):
        app = apps[hold.resource.id]
        with app.call("on_released", hold):
            app.is_assigned = False
            await asyncio.sleep(app.trace.latency_s())


def _register_both_forms(apps, decorator, method):
    """Register a *method* of `App` under the names "async" and "def". Return the async function."""

    def app_of(argument):
        first = argument[0] if isinstance(argument, list) else argument
        return apps[first.resource.id]

    async def coroutine(argument):
        with method(app := app_of(argument), argument):
            await asyncio.sleep(app.trace.latency_s())

    def plain(argument):
        with method(app := app_of(argument), argument):
            threading.Event().wait(app.trace.latency_s())

    decorator("async")(coroutine)
    decorator("def")(plain)
    return coroutine
