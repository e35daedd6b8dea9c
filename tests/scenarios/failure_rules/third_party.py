"""The server of one resource. It speaks HTTP or enough of the Redis protocol, and fails or hangs on request."""

import asyncio
import contextlib

from aiohttp import web

SIGNING_KEY = "whsec_" + "A" * 32
RETRY_AFTER_S = 600


class ThirdParty:
    """
    Sends message 1 on the first connection, and later ones every second. A Redis stream has the entries 1 and 2.

    Attributes:
        requests: The time of each request or connection.
        accepted: The password of each one that it has accepted.
        status: The status of its responses. A Redis server rejects the password unless it is 200.
        before_response: Awaited before each response, with a function that tells whether the client has left.
    """

    def __init__(self, kind, password):
        self.kind, self.password, self.status = kind, password, 200
        self.requests, self.accepted = [], []
        self.before_response = lambda has_left: asyncio.sleep(0)
        self._connections = set()

    async def start(self, port=0):
        """Listen, and return the fields of a resource that uses this server."""
        if self.kind.startswith("redis"):
            self._server = await asyncio.start_server(self._serve_redis, "127.0.0.1", port)
        else:
            factory = web.Server(self._serve_http, access_log=None)
            self._server = await asyncio.get_running_loop().create_server(factory, "127.0.0.1", port)
        scheme, fields = {
            "websocket": ("ws", {"decode": "json"}),
            "http_stream": ("http", {"decode": "json"}),
            "http_poll": ("http", {"decode": "json"}),
            "webhook": ("http", {"topics": "orders", "secret": SIGNING_KEY, "allow": ["127.0.0.1/32"]}),
            "source.http": ("http", {"allow_empty": True}),
            "redis_pubsub": ("redis", {"channels": "c", "decode": "json"}),
            "redis_stream": ("redis", {"streams": "c", "start": "0", "decode": "json"}),
        }[self.kind]
        return {"url": f"{scheme}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}", **fields}

    def drop_connections(self):
        for transport in self._connections:
            transport.abort()

    def close(self):
        self._server.close()
        self.drop_connections()

    async def _admit(self, transport, has_left):
        """Record a request, and return the number of its first message."""
        self._connections.add(transport)
        self.requests.append(asyncio.get_running_loop().time())
        number = min(len(self.requests), 2)
        await self.before_response(has_left)
        return number

    async def _serve_http(self, request):
        transport = request.transport
        number = await self._admit(transport, transport.is_closing)
        if self.status != 200:
            headers = {"Retry-After": str(RETRY_AFTER_S)} if self.status == 429 else {}
            return web.Response(status=self.status, headers=headers)
        if request.headers.get("Authorization") != self.password:
            return web.Response(status=401)
        self.accepted.append(self.password)
        if self.kind not in ("websocket", "http_stream"):
            return web.json_response([] if self.kind == "source.http" else 1)
        is_socket = self.kind == "websocket"
        response = web.WebSocketResponse() if is_socket else web.StreamResponse()
        response.content_type = "text/event-stream"
        with contextlib.suppress(ConnectionError, AssertionError):  # the client has left
            await response.prepare(request)
            reading = asyncio.ensure_future(response.receive() if is_socket else asyncio.Future())
            while not reading.done() and not transport.is_closing():
                await (response.send_str(str(number)) if is_socket else response.write(b"data: %d\n\n" % number))
                number = 2
                await asyncio.wait({reading}, timeout=1)
        return response

    async def _serve_redis(self, reader, writer):
        with contextlib.suppress(ConnectionError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
            number = await self._admit(writer.transport, lambda: writer.is_closing() or reader._eof)
            while words := await read_command(reader):
                writer.write(await self._reply(words))
                if words[0] == b"SUBSCRIBE":
                    self._publisher = asyncio.create_task(_publish(writer, number))

    async def _reply(self, words):
        match words:
            case [b"AUTH", password] if password.decode() != self.password or self.status != 200:
                return b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"
            case [b"AUTH", _]:
                self.accepted.append(self.password)
            case [b"SUBSCRIBE" | b"UNSUBSCRIBE" as word, channel]:
                return _encode([word.lower(), channel, 1])
            case [b"XINFO", *_]:
                first = [b"1-0", [b"n", b"1"]]
                return _encode([b"length", 2, b"last-generated-id", b"2-0", b"entries-added", 2, b"first-entry", first])
            case [b"XREAD", _, _, _, block_ms, _, stream, after]:
                if entries := [[b"%d-0" % n, [b"n", b"%d" % n]] for n in (1, 2) if b"%d-0" % n > after]:
                    return _encode([[stream, entries]])
                await asyncio.sleep(int(block_ms) / 1000)
                return b"*-1\r\n"
        return b"+OK\r\n"


async def read_command(reader):
    """Return the words of the next Redis command, or none at the end of the stream."""
    count = int((await reader.readline())[1:] or 0)
    return [(await reader.readexactly(int((await reader.readline())[1:]) + 2))[:-2] for _ in range(count)]


async def _publish(writer, number):
    while not writer.is_closing():
        writer.write(_encode([b"message", b"c", b"%d" % number]))
        number = 2
        await asyncio.sleep(1)


def _encode(value):
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(_encode, value))
    return b":%d\r\n" % value if isinstance(value, int) else b"$%d\r\n%s\r\n" % (len(value), value)
