"""The servers that a row's app talks to, and their record of each resource. Messages are numbered from 0."""

import asyncio
import contextlib
import itertools
import json
import subprocess
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import attrs
import redis.asyncio as redis
from aiohttp import web

from benchmarks.compare.rows import Feed, Row
from pydrm.testing.ports import Ports

FAILS_EVERY = 20
GATEWAY_FAILS_AT_S = 1


@attrs.define
class Channel:
    """
    The record of one resource. Times are from `time.monotonic`, which all processes share.

    Attributes:
        index: Its position in its feed.
        created_at: When each message was created.
        arrivals: The number and time of each message that reached its callback or webhook receiver.
    """

    id: str
    feed: Feed
    index: int
    created_at: list[float] = attrs.Factory(list)
    arrivals: list[tuple[int, float]] = attrs.Factory(list)
    requests: int = 0
    owes_502: bool = False
    changed: asyncio.Event = attrs.Factory(asyncio.Event)

    async def wait_for(self, number: int) -> None:
        """Wait until the message *number* exists, or the request has to fail."""
        while number >= len(self.created_at) and not self.owes_502:
            self.changed.clear()
            await self.changed.wait()

    def fails_at(self, count: int) -> bool:
        """Return whether the request or message *count* fails. The first ones succeed, so that the app can start."""
        return self.feed.quirk == "flaky" and count > 2 and (count + self.index) % FAILS_EVERY == 0


class ThirdParty:
    """
    Serves the feeds of a row. Their quirks are deterministic, so that every version meets the same ones:

        flaky      one request in 20 gets 500, and a websocket is closed after one message in 20
        quota      every response reports plenty of quota, and its reset in Retry-After, as Flask-Limiter does
        bad type   every tenth event gets 502, however often it is sent
        one 502    all waiting requests get 502 at one moment, as when a gateway restarts
    """

    def __init__(self, row: Row) -> None:
        self.channels = {id: Channel(id, feed, index) for feed in row.feeds for index, id in enumerate(feed.ids)}
        self._row = row

    @contextlib.asynccontextmanager
    async def serving(self, directory: Path, ports: Ports) -> AsyncIterator[None]:
        app = web.Application()
        app.router.add_get("/websocket/{id}", self._websocket)
        app.router.add_get("/stream/{id}", self._stream)
        app.router.add_route("*", "/poll/{id}", self._poll)
        app.router.add_post("/webhook/{id}", self._webhook)
        runner = web.AppRunner(app, shutdown_timeout=0.1, access_log=None, handler_cancellation=True)
        async with contextlib.AsyncExitStack() as stack:
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0, backlog=1024).start()
            self._http_port = runner.addresses[0][1]
            if any(map(uses_redis, self._row.feeds)):
                self._redis_port = ports.reserve()
                self._redis = await stack.enter_async_context(_redis_server(directory, self._redis_port))
            yield

    def address_of(self, feed: Feed) -> str:
        return f"127.0.0.1:{self._redis_port if uses_redis(feed) else self._http_port}"

    async def requests_of(self, feed: Feed) -> int:
        """Return how many requests the feed has made so far, including handshakes."""
        if not uses_redis(feed):
            return sum(self.channels[id].requests for id in feed.ids)
        command = "xread" if feed.kind == "redis_stream" else "subscribe"
        statistics = await self._redis.info("commandstats")
        return int(statistics.get(f"cmdstat_{command}", {}).get("calls", 0))

    async def produce(self, publish: Callable[[str, int], None]) -> None:
        """Create the row's messages on schedule. *publish* makes the app publish one for a webhook."""
        began = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for channel in self.channels.values():
                if channel.index < channel.feed.count - channel.feed.silent:
                    tasks.create_task(self._produce(channel, began, publish))
                if channel.feed.quirk == "one 502":
                    tasks.create_task(self._fail_once(channel))
            await asyncio.sleep(self._row.seconds)

    async def _produce(self, channel: Channel, began: float, publish: Callable[[str, int], None]) -> None:
        feed = channel.feed
        period_s = 1 / feed.per_s
        # Resources take turns, except with a single burst, which they all get at once.
        is_single_burst = period_s > self._row.seconds
        phase_s = 0 if is_single_burst else period_s * channel.index / feed.count
        for tick in itertools.count():
            due_s = feed.from_s + phase_s + tick * period_s
            if due_s >= self._row.seconds:
                return
            await asyncio.sleep(began + due_s - time.monotonic())
            first = len(channel.created_at)
            numbers = range(first, first + feed.burst)
            channel.created_at += [time.monotonic()] * feed.burst
            channel.changed.set()
            if uses_redis(feed):
                await self._send_to_redis(channel, numbers)
            elif feed.kind == "webhook":
                for number in numbers:
                    publish(channel.id, number)

    async def _fail_once(self, channel: Channel) -> None:
        await asyncio.sleep(GATEWAY_FAILS_AT_S)
        channel.owes_502 = True
        channel.changed.set()

    async def _send_to_redis(self, channel: Channel, numbers: range) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        for number in numbers:
            if channel.feed.kind == "redis_stream":
                pipeline.xadd(channel.id, {"numbers": json.dumps([number])})
            else:
                pipeline.publish(channel.id, _message(number))
        await pipeline.execute()

    def _count_request(self, request: web.Request) -> Channel:
        channel = self.channels[request.match_info["id"]]
        channel.requests += 1
        return channel

    async def _websocket(self, request: web.Request) -> web.StreamResponse:
        """Send messages as they are created. Those between two connections are lost."""
        channel = self._count_request(request)
        first = len(channel.created_at)
        socket = web.WebSocketResponse(compress=False)
        await socket.prepare(request)

        async def send() -> None:
            with contextlib.suppress(ConnectionError):
                for number in itertools.count(first):
                    await channel.wait_for(number)
                    await socket.send_str(_message(number))
                    if channel.fails_at(number):
                        await socket.close(code=1011)
                        return

        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(send())
            await socket.receive()
            sending.cancel()
        return socket

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        """Send server-sent events, resuming after `Last-Event-ID`."""
        channel = self._count_request(request)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        with contextlib.suppress(ConnectionError):
            await response.prepare(request)
            await response.write(b": hello\n\n")
            for number in itertools.count(int(request.headers.get("Last-Event-ID", -1)) + 1):
                await channel.wait_for(number)
                await response.write(f"id: {number}\ndata: {_message(number)}\n\n".encode())
        return response

    async def _poll(self, request: web.Request) -> web.Response:
        """Respond with the messages from `offset` on. A long poll waits for one, except in its first request."""
        channel = self._count_request(request)
        offset = int(request.query.get("offset", 0))
        if channel.feed.kind == "long_poll" and "offset" in request.query:
            await channel.wait_for(offset)
        if channel.owes_502:
            channel.owes_502 = False
            return web.Response(status=502)
        if channel.fails_at(channel.requests):
            return web.Response(status=500)
        end = len(channel.created_at)
        response = web.json_response({"numbers": list(range(offset, end)), "next": end})
        if channel.feed.quirk == "quota":
            response.headers["X-RateLimit-Limit"] = "10000"
            response.headers["X-RateLimit-Remaining"] = str(10000 - channel.requests)
            response.headers["X-RateLimit-Reset"] = str(int(time.time()) + 3600)
            response.headers["Retry-After"] = "3600"
        return response

    async def _webhook(self, request: web.Request) -> web.Response:
        channel = self._count_request(request)
        if channel.fails_at(channel.requests):
            return web.Response(status=500)
        number = (await request.json())["number"]
        if channel.feed.quirk == "bad type" and number % 10 == 9:
            return web.Response(status=502)
        channel.arrivals.append((number, time.monotonic()))
        return web.Response()


def uses_redis(feed: Feed) -> bool:
    return feed.kind.startswith("redis")


def _message(number: int) -> str:
    return json.dumps({"numbers": [number], "symbol": "BTC-USD", "price": 7.25})


@contextlib.asynccontextmanager
async def _redis_server(directory: Path, port: int) -> AsyncIterator[redis.Redis]:
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--save", ""]
    process = await asyncio.create_subprocess_exec("redis-server", *options, stdout=subprocess.PIPE)
    assert process.stdout is not None
    try:
        await process.stdout.readuntil(b"Ready to accept connections")
        async with redis.Redis(host="127.0.0.1", port=port) as client:
            yield client
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
