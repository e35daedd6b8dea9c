"""How a hook or callback ends an open websocket or HTTP stream, and the state that they share."""

import asyncio
import contextlib

import pytest
from aiohttp import web

from pydrm import Elsewhere, Permanent, Reconnect, Resource, Temporary
from pydrm.agent.handles.outcomes.failure import FailedAttempt, Origin
from pydrm.errors import HandlerError
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.http_stream.kind import HttpStreamKind
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.testing.held.handle import Held
from tests.handlers.http_server import site
from tests.support.waiting import until

each_kind = pytest.mark.parametrize("kind", ["websocket", "http_stream"])
each_error = pytest.mark.parametrize("error", [Temporary, Permanent, Reconnect, Elsewhere])


async def greet(request):
    if "Upgrade" in request.headers:
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.send_str("hello")
        await socket.receive()
        await socket.close(code=1011)
        return socket
    await (response := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
    with contextlib.suppress(ConnectionError):
        await response.write(b"data: hello\n\n")
    await until(lambda: request.transport is None)
    return response


async def ignore(argument):
    pass


def ending(kind, hook=ignore, callback=ignore, *, runs=1, on_error="retry"):
    """Run the handler *runs* times, and describe the error with which it first ends."""
    attempts = []

    class Recording(WebsocketKind if kind == "websocket" else HttpStreamKind):
        async def run(self, context):
            try:
                await super().run(context)
            except HandlerError as error:
                attempts.append(FailedAttempt.of(error))
                raise

    async def scenario():
        (callbacks := Callbacks()).register("app", callback, on_error)
        (handler := Recording(callbacks)).hooks.register("app", hook)
        async with site() as server:
            server.answer, url = greet, server.url.replace("http", "ws") if kind == "websocket" else server.url
            held = Held(handler, Resource("r", kind=kind, url=url, on_connect="app", on_message="app"))
            await until(lambda: len(attempts) >= runs)
            await held.release()

    asyncio.run(scenario())
    return attempts[0]


def with_task(work):
    async def hook(connect):
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(work(connect.hold))
            yield
            task.cancel()

    return hook


def revoked(error, hold):
    return error(f"bad key {hold.secret('s3cret')}", origin="third_party", cause="revoked")


def assert_revoked(attempt, error):
    assert (attempt.raised, attempt.origin, attempt.summary) == (error, Origin.THIRD_PARTY, "revoked")
    assert attempt.detail == "bad key {redacted}"


@each_kind
@each_error
@pytest.mark.parametrize("is_open", [True, False])
def test_error_of_a_hooks_task_reaches_the_handle(kind, error, is_open):
    async def renew(hold):
        await until(lambda: hold.reconnects or not is_open)
        raise revoked(error, hold)

    assert_revoked(ending(kind, with_task(renew)), error)


@each_kind
@each_error
def test_callback_fails_its_connection(kind, error):
    async def callback(message):
        message.fail(revoked(error, message.hold))

    assert_revoked(ending(kind, callback=callback), error)


@each_kind
@pytest.mark.parametrize("on_error", ["skip", "retry"])
def test_raised_reconnect_keeps_its_origin_and_cause(kind, on_error):
    async def callback(message):
        raise revoked(Reconnect, message.hold)

    assert_revoked(ending(kind, callback=callback, on_error=on_error), Reconnect)


@each_kind
def test_first_failure_wins_over_reconnects_and_keeps_its_delay(kind):
    async def callback(message):
        for error in Reconnect(), Temporary(delay=30), Permanent():
            message.fail(error)
        raise Reconnect

    attempt = ending(kind, callback=callback)

    assert (attempt.raised, attempt.delay_s, attempt.origin) == (Temporary, 30, Origin.APP)


@each_kind
def test_error_of_the_cleanup_is_only_logged(kind, caplog):
    async def hook(connect):
        yield
        raise Permanent("cannot log out")

    async def callback(message):
        message.reconnect("asked to")

    assert ending(kind, hook, callback).raised is Reconnect
    assert "failed when the connection was closed: Permanent" in caplog.text


def test_send_before_the_connection_is_open_is_not_a_permanent_failure():
    async def hook(connect):
        try:
            async with contextlib.asynccontextmanager(with_task(lambda hold: hold.send("heartbeat")))(connect):
                yield
        finally:
            raise Permanent("cannot log out")

    assert ending("websocket", with_task(lambda hold: hold.send("heartbeat"))).raised is Temporary
    assert ending("websocket", hook).raised is Temporary


def test_send_on_a_closed_connection_does_not_hide_its_close_code():
    async def beat(hold):
        await until(lambda: hold.sends)
        while True:
            await hold.send("heartbeat")
            await asyncio.sleep(0)

    assert ending("websocket", with_task(beat)).close_code == 1011


@each_kind
def test_state_lasts_for_one_connection(kind):
    states = []

    async def hook(connect):
        connect.state.setdefault("seen", []).append("hook")
        yield
        states.append(connect.state)

    async def callback(message):
        message.state["seen"].append(message.data)
        message.reconnect()

    ending(kind, hook, callback, runs=2)

    assert states[:2] == [{"seen": ["hook", "hello"]}] * 2
