"""Hooks set the position from which a resource resumes, and learn why its last attempt failed."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from redis.asyncio import Redis

from pydrm import (
    Connect,
    Failure,
    Hold,
    HttpPoll,
    HttpStream,
    InvalidResource,
    Message,
    OutgoingRequest,
    Permanent,
    RedisStream,
    Resource,
    ResourceManager,
    Webhook,
    Websocket,
)
from pydrm.testing.recorded import RecordedHold
from tests.handlers.http_server import site
from tests.support.servers import redis_server
from tests.support.waiting import until

HTTP_KINDS = ["websocket", "http_stream", "http_poll"]
Hook = Callable[[Connect | OutgoingRequest], Awaitable[None]]


def resource(kind: str, url: str, **fields: Any) -> Resource:
    if kind == "http_poll":
        return HttpPoll("r", url=url, interval=0.05, decode="json", on_change="store", on_request="hook", **fields)
    if kind == "webhook":
        return Webhook("r", url=url, topics="t", allow=["127.0.0.0/8"], secret="whsec_" + "A" * 32, on_request="hook")
    fields = {"decode": "json", "on_message": "store", "on_connect": "hook"}
    if kind == "http_stream":
        return HttpStream("r", url=url, **fields)
    return Websocket("r", url=url.replace("http", "ws") + "?after={checkpoint}", checkpoint_field="0", **fields)


async def feed(request: web.Request) -> web.StreamResponse:
    """Serve the events 1 to 5 after the requested position, as lists of numbers. Positions above 5 have expired."""
    after = int(request.query.get("after") or request.headers.get("Last-Event-ID", 0))
    numbers = range(after + 1, 6)
    if after > 5:
        return web.Response(status=410)
    if "Upgrade" in request.headers:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        for number in numbers:
            await socket.send_json([number])
        await socket.receive()
        return socket
    if request.headers["Accept"] != "text/event-stream":
        return web.json_response([*numbers])
    stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await stream.prepare(request)
    await stream.write(b"".join(b"id: %d\ndata: [%d]\n\n" % (number, number) for number in numbers))
    await asyncio.Event().wait()
    return stream


def position(kind: str, after: int) -> Any:
    return {"http_poll": {"params": {"after": after}}, "redis_stream": f"{after}-0"}.get(kind, after)


class App:
    def __init__(self, hook: Hook | None = None) -> None:
        self.drm = ResourceManager(cluster="test", node="a", lease_ttl=60)
        self.stored: list[int] = []
        self.failures: list[Failure | None] = []
        self._hook = hook
        self.drm.on_connect("hook")(self._call_hook)
        self.drm.on_request("hook")(self._call_hook)
        self.drm.on_message("store")(self._store)

    async def _call_hook(self, request: Connect | OutgoingRequest) -> None:
        self.failures.append(request.last_failure)
        if self._hook is not None:
            await self._hook(request)

    async def _store(self, message: Message) -> None:
        self.stored += map(int, message.data.values()) if isinstance(message.data, dict) else message.data

    def row(self) -> str:
        return "{state}: {detail}".format(**self.drm.resources()[0])

    async def restore_database(self) -> None:
        await until(lambda: len(self.stored) == 5)
        await self.drm.pause("r")
        await until(lambda: self.row().startswith("paused"))
        del self.stored[2:]
        await self.drm.resume("r")
        await until(lambda: len(self.stored) >= 5)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("where", ["on_assigned", "before each attempt"])
@pytest.mark.parametrize("kind", HTTP_KINDS)
def test_position_from_a_hook_overrides_the_checkpoint(kind: str, where: str) -> None:
    async def assigned(hold: Hold) -> None:
        hold.resume_from(position(kind, max(app.stored, default=0)))

    async def hook(request: Connect | OutgoingRequest) -> None:
        await assigned(request.hold)

    async def scenario() -> None:
        async with site() as server, app.drm:
            server.answer = feed
            await app.drm.add(resource(kind, server.url))
            await app.restore_database()

    app = App(None if where == "on_assigned" else hook)
    if where == "on_assigned":
        app.drm.on_assigned(assigned)
    asyncio.run(scenario())

    assert app.stored == [1, 2, 3, 4, 5]


def test_position_from_a_hook_overrides_the_checkpoint_of_redis_streams(tmp_path: Path) -> None:
    app = App()

    @app.drm.on_assigned
    async def assigned(hold: Hold) -> None:
        hold.resume_from(position("redis_stream", max(app.stored, default=0)) if hold.resource.id == "r" else 7)

    async def scenario(port: int) -> None:
        async with Redis(port=port, host="127.0.0.1") as redis, app.drm:
            for number in range(1, 6):
                await redis.xadd("s", {"n": number}, id=f"{number}-0")
            url = f"redis://127.0.0.1:{port}"
            await app.drm.add(RedisStream(id, url=url, streams="s", on_message="store") for id in ("r", "wrong"))
            await app.restore_database()
            await until(lambda: "resume_from must be an entry id" in app.drm.resources()[1]["detail"])

    with redis_server(tmp_path) as server:
        asyncio.run(scenario(server.port))

    assert app.stored == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("kind", ["webhook", "source.file"])
def test_resume_from_rejects_kinds_without_a_position(kind: str) -> None:
    with pytest.raises(InvalidResource, match="has no position"):
        RecordedHold(Resource("r", kind=kind)).resume_from(None)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("resets", [True, False])
@pytest.mark.parametrize("kind", HTTP_KINDS)
def test_hook_may_reset_an_expired_position(kind: str, resets: bool) -> None:
    async def hook(request: Connect | OutgoingRequest) -> None:
        if len(app.failures) == 1:
            request.hold.resume_from(position(kind, 99))
        elif resets and request.last_failure and request.last_failure.status == 410:
            request.hold.resume_from(None)

    async def scenario() -> None:
        async with site() as server, app.drm:
            server.answer = feed
            await app.drm.add(resource(kind, server.url))
            if resets:
                await until(lambda: app.stored == [1, 2, 3, 4, 5])
            else:
                await until(lambda: app.row().startswith("retrying" if kind == "http_poll" else "failed"))
                assert "410" in app.row()

    app = App(hook)
    asyncio.run(scenario())


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", [*HTTP_KINDS, "webhook", "closed"])
def test_hook_learns_why_the_last_attempt_failed(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pydrm.handlers.webhook.judge.delay_s", lambda *_: 0.01)

    async def refuse(request: web.Request) -> web.StreamResponse:
        if kind != "closed":
            return web.Response(status=403)
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.close(code=4004, message=b"unknown key hunter22")
        return socket

    async def hook(request: Connect | OutgoingRequest) -> None:
        request.headers["X-Key"] = "hunter22"
        if request.last_failure is not None:
            raise Permanent("fatal")

    async def scenario() -> None:
        async with site() as server, app.drm:
            server.answer = refuse
            await app.drm.add(resource(kind, server.url))
            await app.drm.publish("t", 1)
            await until(lambda: app.row().startswith(("failed", "paused")))

    app = App(hook)
    asyncio.run(scenario())

    first, second = app.failures[:2]
    assert first is None and second is not None
    if kind == "closed":
        assert second == Failure(close_code=4004, reason="unknown key {on_connect}")
    else:
        assert (second.status, second.close_code) == (403, None) and "403" in second.reason


@pytest.mark.parametrize("kind", ["http_stream", "http_poll"])
def test_401_from_another_origin_does_not_reject_the_credentials(kind: str) -> None:
    rejected = []

    async def hook(request: Connect | OutgoingRequest) -> None:
        rejected.append(request.rejected)

    async def unauthorized(request: web.Request) -> web.StreamResponse:
        return web.Response(status=401)

    async def scenario() -> None:
        async with site() as server, site() as other, app.drm:

            async def redirect(request: web.Request) -> web.StreamResponse:
                return web.Response(status=301, headers={"Location": other.url})

            server.answer, other.answer = redirect, unauthorized
            await app.drm.add(resource(kind, server.url, follow_redirects=True))
            await until(lambda: len(rejected) >= 2 and f"401, after a redirect to {other.url[:-1]}," in app.row())

    app = App(hook)
    asyncio.run(scenario())

    assert not any(rejected)


def test_replaced_last_event_id_header_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    async def hook(request: Connect | OutgoingRequest) -> None:
        request.headers["Last-Event-ID"] = "0"

    async def scenario() -> None:
        async with site() as server, app.drm:
            server.answer = feed
            await app.drm.add(resource("http_stream", server.url))
            await until(lambda: len(app.stored) == 5)
            await app.drm.reconnect("r")
            await until(lambda: len(server.asked) == 2)

    app = App(hook)
    asyncio.run(scenario())

    assert "call connect.hold.resume_from" in caplog.text
