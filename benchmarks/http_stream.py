"""
Measures the CPU time per event of an http_stream resource, next to a bare aiohttp line reader.

    python -m benchmarks.http_stream [--rounds 15] [--tls] [--streams 1000]    (with pydrm installed)

    backlog   the server sends as fast as the client reads, so each read returns many events
    live      the server waits until the callback has reported each event on a pipe, so each read returns one, however
              busy the machine is; a tenth as many events

Each event has an ID and 100 bytes of JSON, in an HTTP chunk of its own. Both clients decode the JSON, keep the ID and
await a callback. pydrm is a whole node, a cluster of one in memory, so its renewals and checkpoints are included. The
clients take turns in short rounds, and a ratio is the median of the rounds' ratios. The exit code is 1 if one exceeds
its target.
"""

import argparse
import asyncio
import itertools
import json
import os
import resource
import signal
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

import aiohttp

from benchmarks.certificate import CERTIFICATE, server_context
from benchmarks.requirements import require
from pydrm import HttpStream, ResourceManager

TARGETS = {"backlog": 1.2, "live": 1.5}
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
DATA = b'{"symbol":"BTCUSDT","price":64123.5,"size":0.25,"side":"buy","time":1700000000000,"trade":"a1b2c3d"}'
TIMEOUT_S = 60


class Meter:
    """Prints the CPU time of this process per event after each round: one event that starts it, and *count* more."""

    def __init__(self, count: int, is_live: bool) -> None:
        self._count = count
        self._is_live = is_live
        self._left = 0
        self._started_s = 0.0

    async def on_event(self, event: object) -> None:
        if not self._left:
            self._left, self._started_s = self._count, time.process_time()
            os.write(1, b"\n")
            return
        self._left -= 1
        if self._is_live:
            os.write(1, b"\n")
        if not self._left:
            print((time.process_time() - self._started_s) / self._count * 1e6, flush=True)


async def bare(url: str, streams: int, meter: Meter) -> None:
    async def listen() -> None:
        async with session.get(url) as response:
            data, last_id = [], ""
            async for raw in response.content:
                line = raw.decode().rstrip("\r\n")
                if line.startswith("data:"):
                    data.append(line[5:].removeprefix(" "))
                elif line.startswith("id:"):
                    last_id = line[3:].removeprefix(" ")
                elif not line and data:
                    await meter.on_event((last_id, json.loads("\n".join(data))))
                    data = []

    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout()) as session:
        await asyncio.gather(*(listen() for _ in range(streams)))


async def managed(url: str, streams: int, meter: Meter) -> None:
    # On a saturated machine the default lease could expire, which would make the process exit.
    drm = ResourceManager(cluster="benchmark", node="a", data_dir=":memory:", lease_ttl=30)
    drm.on_message("events")(meter.on_event)
    resources = [
        HttpStream(f"r{number}", url=f"{url}{number}", decode="json", on_message="events", open_timeout=TIMEOUT_S)
        for number in range(streams)
    ]
    async with drm:
        await drm.add(resources, timeout=TIMEOUT_S)
        await asyncio.Event().wait()


CLIENTS = {"bare": bare, "pydrm": managed}


class Feed:
    """The server's side of one client's *connections*. *replies* is that client's output."""

    def __init__(self, connections: list[socket.socket], replies: IO[bytes]) -> None:
        self._connections = connections
        self._turns = itertools.cycle(connections)
        self._ids = itertools.count()
        self._replies = replies

    def measure(self, count: int, *, is_live: bool) -> float:
        """Send one round of *count* events, and return the client's CPU time per event in microseconds."""
        self._send_live()
        if is_live:
            for _ in range(count):
                self._send_live()
        else:
            each = count // len(self._connections)
            for connection in self._connections:
                connection.sendall(b"".join(self._chunk() for _ in range(each)))
        return float(self._reply())

    def _send_live(self) -> None:
        next(self._turns).sendall(self._chunk())
        self._reply()

    def _reply(self) -> bytes:
        return self._replies.readline() or sys.exit("a client exited early")

    def _chunk(self) -> bytes:
        event = b"id: %d\ndata: %b\n\n" % (next(self._ids), DATA)
        return b"%x\r\n%b\r\n" % (len(event), event)


@contextmanager
def started(client: str, streams: int, count: int, *, is_live: bool, has_tls: bool) -> Iterator[Feed]:
    """Run *client* in a new process, and accept its streams."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        tls = server_context(directory) if has_tls else None
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=streams))
        server.settimeout(TIMEOUT_S)
        url = f"{'https' if tls else 'http'}://127.0.0.1:{server.getsockname()[1]}/"
        child = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "benchmarks.http_stream",
                "--client",
                json.dumps([client, url, streams, count, is_live]),
            ],
            stdout=subprocess.PIPE,
            env=os.environ | {"SSL_CERT_FILE": str(directory / CERTIFICATE)},
        )
        stack.enter_context(child)
        try:
            assert child.stdout is not None
            yield Feed([stack.enter_context(accept(server, tls)) for _ in range(streams)], child.stdout)
        finally:
            child.kill()


def accept(server: socket.socket, tls: ssl.SSLContext | None) -> socket.socket:
    connection = server.accept()[0]
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if tls is not None:
        connection = tls.wrap_socket(connection, server_side=True)
    connection.recv(65536)
    connection.sendall(HEAD)
    return connection


def compare(options: argparse.Namespace, count: int, *, is_live: bool) -> list[list[float]]:
    """Return the results of both clients in each round."""
    with ExitStack() as stack:
        feeds = [
            stack.enter_context(started(client, options.streams, count, is_live=is_live, has_tls=options.tls))
            for client in CLIENTS
        ]
        rounds = [[feed.measure(count, is_live=is_live) for feed in feeds] for _ in range(1 + options.rounds)]
    return rounds[1:]  # first imports and allocations do not count


def run_client(client: str, url: str, streams: int, count: int, is_live: bool) -> None:
    # Until a process has freed a large block, glibc maps and unmaps memory for each read of asyncio. A real app has.
    bytearray(4 << 20)
    asyncio.run(CLIENTS[client](url, streams, Meter(count, is_live)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--events", type=int, default=20_000, help="in each round of a backlog")
    parser.add_argument("--streams", type=int, default=1, help="the number of connections that share the events")
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--client", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.client:
        run_client(*json.loads(options.client))
        return 0
    if options.events < 10 or options.events % options.streams:
        parser.error("--events must be at least 10, and a multiple of --streams")
    if options.tls:
        require(programs=["openssl"])
    # Unwind the stack, so that the child processes are stopped.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    has_missed = False
    for name, count in {"backlog": options.events, "live": options.events // 10}.items():
        rounds = compare(options, count, is_live=name == "live")
        bare_us, pydrm_us = map(statistics.median, zip(*rounds, strict=True))
        ratio = statistics.median(own / floor for floor, own in rounds)
        has_missed |= ratio > TARGETS[name]
        print(f"{name:8} aiohttp {bare_us:6.1f} µs   pydrm {pydrm_us:6.1f} µs   ratio {ratio:.2f}", flush=True)
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
