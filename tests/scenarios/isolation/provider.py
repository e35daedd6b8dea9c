"""The third party of all customers. It speaks HTTP and enough of the Redis protocol, and records what it sees."""

import asyncio
import contextlib
import json
from collections import Counter, defaultdict

from aiohttp import web

from tests.scenarios.failure_rules.third_party import _encode, read_command


class Provider:
    """
    Sends numbered messages. A request's path, a Redis channel and a stream are named after their resource.

    Attributes:
        sent_at: When each number became the newest.
        arrived_at: When each number first reached the app, or for a webhook or a source this server; by resource.
        sessions: How many lasting connections each resource has made.
        respond: Serves the HTTP requests of the troubled customer.
    """

    def __init__(self):
        self.sent_at, self.arrived_at, self.sessions = [0.0], defaultdict(dict), Counter()
        self.respond = Provider.serve
        self._senders = {}
        self._news = asyncio.Event()
        self._troubled = set()

    @property
    def newest(self):
        return len(self.sent_at) - 1

    def add_message(self):
        self.sent_at.append(asyncio.get_running_loop().time())
        self._news.set()
        self._news.clear()
        for send in list(self._senders.values()):
            send(self.newest)

    def arrived(self, id, number):
        self.arrived_at[id].setdefault(number, asyncio.get_running_loop().time())

    def drop_troubled(self):
        """Reset the HTTP connections of the troubled customer."""
        for transport in self._troubled:
            transport.abort()
        self._troubled.clear()

    def flood_channels(self, count, payload):
        for (id, writer), _ in self._senders.items():
            if is_troubled(id):
                writer.write(_encode([b"message", id.encode(), payload]) * count)

    # --- HTTP --------------------------------------------------------------------------------------------------------

    async def handle(self, request):
        if not is_troubled(request.path[1:]):
            return await self.serve(request)
        self._troubled.add(request.transport)
        return await self.respond(self, request)

    async def serve(self, request):
        id, kind = request.path[1:], kind_of(request)
        if kind in ("webhook", "source.http"):
            self.arrived(id, (await request.json())["n"] if kind == "webhook" else self.newest)
        if kind in ("webhook", "source.http", "http_poll"):
            response = web.json_response([] if kind == "source.http" else {"n": self.newest})
            response.force_close()  # so each request also needs a DNS lookup and a connection
            return response
        return await self.push(request, lambda: [json.dumps({"n": self.newest})])

    async def push(self, request, messages):
        """Accept a lasting connection, and send *messages()* whenever there is a new number."""
        self.sessions[request.path[1:]] += 1
        transport = request.transport
        async with asyncio.TaskGroup() as tasks:
            if kind_of(request) == "websocket":
                response = web.WebSocketResponse()
                await response.prepare(request)
                tasks.create_task(_acknowledge(response))
            else:
                response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
                await response.prepare(request)
            with contextlib.suppress(ConnectionError):
                while not transport.is_closing():
                    for message in messages():
                        if kind_of(request) == "websocket":
                            await response.send_str(message)
                        else:
                            await response.write(f"data: {message}\n\n".encode())
                    await self._news.wait()
        return response

    # --- Redis -------------------------------------------------------------------------------------------------------

    async def handle_redis(self, reader, writer):
        streams = set()
        with contextlib.suppress(ConnectionError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
            while words := await read_command(reader):
                if words[0] == b"XREAD" and words[-2] not in streams:
                    streams.add(words[-2])
                    self.sessions[words[-2].decode()] += 1
                writer.write(await self._reply(words, writer))
        self._senders = {key: send for key, send in self._senders.items() if key[1] is not writer}

    async def _reply(self, words, writer):
        match words:
            case [b"SUBSCRIBE", *channels]:
                for one in channels:
                    self.sessions[one.decode()] += 1
                    self._senders[one.decode(), writer] = lambda n, one=one: writer.write(
                        _encode([b"message", one, b'{"n": %d}' % n])
                    )
                return b"".join(_encode([b"subscribe", one, 1]) for one in channels)
            case [b"UNSUBSCRIBE", *channels]:
                for one in channels:
                    self._senders.pop((one.decode(), writer), None)
                return b"".join(_encode([b"unsubscribe", one, 0]) for one in channels)
            case [b"XINFO", *_]:
                counts = [b"length", self.newest, b"entries-added", self.newest]
                return _encode([*counts, b"last-generated-id", b"%d-0" % self.newest, b"first-entry", [b"1-0", []]])
            case [b"XREAD", *_, stream, after]:
                if (after := int(after.split(b"-")[0])) >= self.newest:
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(self._news.wait(), 3)
                entries = [[b"%d-0" % n, [b"n", b"%d" % n]] for n in range(after + 1, self.newest + 1)]
                return _encode([[stream, entries]]) if entries else b"*-1\r\n"
        return b"+OK\r\n"


def is_troubled(id):
    return id.startswith("ann:")


def kind_of(request):
    return request.path.split(":")[1]


async def _acknowledge(socket):
    with contextlib.suppress(ConnectionError):
        async for _ in socket:
            await socket.send_str('{"n": 0}')
