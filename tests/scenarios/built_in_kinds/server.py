"""The third party of one resource. It has a growing list of numbered messages, and speaks the kind's protocol."""

import asyncio
import contextlib
from collections import Counter

from aiohttp import web

from tests.scenarios.failure_rules.third_party import _encode, read_command


class Server:
    """
    Attributes:
        newest: The number of the newest message. They begin with 1.
        next_status: The error status of the next HTTP response, if set.
        error_rate, error_status: The fraction of requests that fail, and their status. Redis rejects the password.
        errors_at: When each of those failed, on the event loop's clock.
        credentials: The header X-Credentials of the last accepted request.
        read: The numbers that were sent to a resource. Without replay, only those that it has certainly read.
        received: How often a webhook has delivered each number.
    """

    def __init__(self, kind, trace):
        self.newest, self.next_status, self.credentials = 0, None, 0
        self.read, self.received = set(), Counter()
        self.error_rate, self.error_status, self.errors_at = 0.0, 500, []
        self._kind, self._trace = kind, trace
        self._transports = []
        self._has_news = asyncio.Event()

    async def start(self, cluster):
        """Listen, and return "host:port"."""
        is_redis = self._kind.startswith("redis")
        return await (cluster.serve_tcp(self._serve_redis) if is_redis else cluster.serve_http(self._serve_http))

    @property
    def connections(self):
        return [transport for transport in self._transports if transport and not transport.is_closing()]

    def add_message(self):
        self.newest += 1
        self._has_news.set()
        self._has_news.clear()

    def encoded(self, number):
        return b'{"n": %d}' % number

    def _fails(self):
        if fails := self.error_rate and self._trace.random.random() < self.error_rate:
            self.errors_at.append(asyncio.get_running_loop().time())
        return fails

    async def _messages_after(self, number):
        """Return the numbers after *number*. If there are none, wait a little for one."""
        if self.newest <= number:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2):
                    await self._has_news.wait()
        return range(number + 1, self.newest + 1)

    # --- HTTP --------------------------------------------------------------------------------------------------------

    async def _serve_http(self, request):
        self._transports.append(transport := request.transport)
        self._trace.note(f"request {request.query_string}")
        status, self.next_status = self.error_status if self._fails() else self.next_status, None
        body = await request.read()
        await asyncio.sleep(self._trace.latency_s())
        if status:
            return web.Response(status=status, headers={"Retry-After": "1"} if status == 429 else {})
        if not transport.is_closing():
            self.credentials = int(request.headers["X-Credentials"])
        after = int(request.headers.get("Last-Event-ID") or request.query.get("after", 0))
        match self._kind:
            case "webhook":
                self.received[int(body)] += 1
                return web.Response()
            case "http_poll":
                self.read.update(range(after + 1, self.newest + 1)[:1])
                return web.json_response({"n": after + 1 if after < self.newest else None})
            case "http_stream":
                return await self._serve_stream(request, transport, after)
            case "websocket":
                return await self._serve_websocket(request, transport, after)

    async def _serve_stream(self, request, transport, after):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await self._push(transport, after, lambda n: response.write(b"id: %d\ndata: %s\n\n" % (n, self.encoded(n))))
        return response

    async def _serve_websocket(self, request, transport, after):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        pushing = asyncio.create_task(self._push(transport, after, lambda n: socket.send_str(self.encoded(n).decode())))
        async for _ in socket:
            pass
        pushing.cancel()
        await asyncio.wait({pushing})
        return socket

    async def _push(self, transport, after, send):
        with contextlib.suppress(ConnectionError):
            while not transport.is_closing():
                for number in await self._messages_after(after):
                    await send(after := number)
                    self.read.add(number)

    # --- Redis -------------------------------------------------------------------------------------------------------

    async def _serve_redis(self, reader, writer):
        self._transports.append(writer.transport)
        self._trace.note("connection")
        with contextlib.suppress(ConnectionError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
            while words := await read_command(reader):
                writer.write(await self._reply(words))
                if words[0] == b"SUBSCRIBE":
                    self._publisher = asyncio.create_task(self._publish(writer))

    async def _reply(self, words):
        match words:
            case [b"AUTH", *_] if self._fails():
                return b"-WRONGPASS invalid password\r\n"
            case [b"SUBSCRIBE" | b"UNSUBSCRIBE" as word, channel]:
                return _encode([word.lower(), channel, 1])
            case [b"XINFO", *_]:
                counts = [b"length", self.newest, b"entries-added", self.newest]
                return _encode([*counts, b"last-generated-id", b"%d-0" % self.newest, b"first-entry", [b"1-0", []]])
            case [b"XREAD", *_, stream, after]:
                numbers = await self._messages_after(int(after.split(b"-")[0]))
                self.read.update(numbers)
                entries = [[b"%d-0" % n, [b"n", b"%d" % n]] for n in numbers]
                return _encode([[stream, entries]]) if entries else b"*-1\r\n"
        return b"+OK\r\n"

    async def _publish(self, writer):
        """Keep publishing the newest message, because a channel has no replay."""
        while not writer.is_closing():
            writer.write(_encode([b"message", b"c", self.encoded(self.newest)]))
            await self._messages_after(self.newest)
