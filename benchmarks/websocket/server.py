"""
A minimal websocket server that accepts all clients, and sends them the same burst of messages repeatedly.

It implements the protocol directly, because it shares the machine with the measured client. It prints its port. Then
each line on its standard input is a command, and gets `time.monotonic()` in reply once it is done:

    until N   wait until exactly N clients are connected
    burst     send one burst over each connection
"""

import asyncio
import json
import re
import sys
import time
from pathlib import Path
from random import Random
from typing import cast

from websockets.extensions.permessage_deflate import PerMessageDeflate
from websockets.frames import Close, CloseCode, Frame, Opcode
from websockets.utils import accept_key

from benchmarks.certificate import server_context
from benchmarks.websocket.workload import Workload

_KEY = re.compile(rb"sec-websocket-key: *(\S+)", re.IGNORECASE)
_BACKLOG = 4096
_GOODBYE = Frame(Opcode.CLOSE, Close(CloseCode.NORMAL_CLOSURE, "").serialize()).serialize(mask=False)


async def serve(workload: Workload, directory: Path) -> None:
    loop = asyncio.get_running_loop()
    clients = _Clients(workload.compresses)
    tls = server_context(directory) if workload.tls else None
    server = await loop.create_server(lambda: _Connection(clients), "127.0.0.1", 0, ssl=tls, backlog=_BACKLOG)
    print(server.sockets[0].getsockname()[1], flush=True)
    burst = _burst(workload)
    while command := (await asyncio.to_thread(sys.stdin.readline)).split():
        if command[0] == "until":
            await clients.until(int(command[1]))
        else:
            for transport in clients.transports:
                transport.write(burst)
        print(time.monotonic(), flush=True)
    server.close()


def _burst(workload: Workload) -> bytes:
    """Return the frames of a burst. Compressed ones only refer to earlier ones of the burst, so it can be repeated."""
    random = Random(1)
    extensions = [PerMessageDeflate(False, False, 15, 15)] if workload.compresses else []
    frames = [Frame(Opcode.TEXT, _message(workload.size, random)) for _ in range(workload.burst)]
    return b"".join(frame.serialize(mask=False, extensions=extensions) for frame in frames)


def _message(size: int, random: Random) -> bytes:
    """Return a trade in JSON, with a note that pads it to *size* bytes."""
    trade = {"id": random.randrange(10**7), "symbol": "ACME", "price": random.randrange(10**5) / 100, "side": "buy"}
    room = size - len(json.dumps(trade | {"note": ""}))
    return json.dumps(trade | {"note": random.randbytes(room).hex()[:room]}).encode()


class _Clients:
    def __init__(self, compresses: bool) -> None:
        self.compresses = compresses
        self.transports: set[asyncio.Transport] = set()
        self.changed = asyncio.Event()

    async def until(self, count: int) -> None:
        while len(self.transports) != count:
            self.changed.clear()
            await self.changed.wait()


class _Connection(asyncio.Protocol):
    """The connection of one client. It answers the request and a close frame, and ignores everything else."""

    def __init__(self, clients: _Clients) -> None:
        self._clients = clients
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self._transport not in self._clients.transports:
            self._read_request(data)
        elif data[0] == _GOODBYE[0]:
            self._transport.write(_GOODBYE)
            self._transport.close()

    def connection_lost(self, error: Exception | None) -> None:
        self._clients.transports.discard(self._transport)
        self._clients.changed.set()

    def _read_request(self, data: bytes) -> None:
        self._request += data
        if b"\r\n\r\n" in self._request and (key := _KEY.search(self._request)):
            lines = ["HTTP/1.1 101 Switching Protocols", "Upgrade: websocket", "Connection: Upgrade"]
            lines.append(f"Sec-WebSocket-Accept: {accept_key(key[1].decode())}")
            if self._clients.compresses:
                lines.append("Sec-WebSocket-Extensions: permessage-deflate")
            self._transport.write("\r\n".join([*lines, "", ""]).encode())
            self._clients.transports.add(self._transport)
            self._clients.changed.set()
