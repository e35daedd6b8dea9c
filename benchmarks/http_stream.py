"""
Measures the CPU time per event of an http_stream resource, next to a bare aiohttp line reader.

    python -m benchmarks.http_stream [--rounds 5] [--events 100000]    (with pydrm installed)

    backlog   the server sends as fast as the client reads, so each read returns many events
    live      the server waits until the callback has reported each event on a pipe, so each read returns one, however
              busy the machine is; a tenth as many events

Each event has an ID and 100 bytes of JSON, in an HTTP chunk of its own. Both clients decode the JSON, keep the ID and
await a callback. pydrm is a whole node, a cluster of one in memory, so its renewals and checkpoints are included. The
clients alternate, each in a new process. The exit code is 1 if a ratio of the medians exceeds the target.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import socket
import statistics
import subprocess
import sys
import time

import aiohttp

from pydrm import HttpStream, ResourceManager

TARGET = 1.3
WARM_UP = 200
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"


class Meter:
    """Measures the CPU time of this process over *count* events."""

    def __init__(self, count: int, is_live: bool) -> None:
        self._is_live = is_live
        self.done = asyncio.Event()
        self._count = count
        self._seen = -WARM_UP
        self._started_s = 0.0

    async def on_event(self, event: object) -> None:
        self._seen += 1
        if self._is_live:
            os.write(1, b" ")
        if self._seen == 0:
            self._started_s = time.process_time()
        elif self._seen == self._count:
            print((time.process_time() - self._started_s) / self._count * 1e6, flush=True)
            self.done.set()


async def bare(url: str, meter: Meter) -> None:
    async with aiohttp.ClientSession() as session, session.get(url) as response:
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
                if meter.done.is_set():
                    return


async def managed(url: str, meter: Meter) -> None:
    drm = ResourceManager(cluster="benchmark", node="a", data_dir=":memory:")
    drm.on_message("events")(meter.on_event)
    async with drm:
        await drm.add(HttpStream("r", url=url, decode="json", on_message="events"))
        await meter.done.wait()


CLIENTS = {"bare": bare, "pydrm": managed}


def measure(client: str, count: int, *, is_live: bool) -> float:
    """Serve *count* events to a new process. Return its CPU time per event in microseconds."""
    data = b'{"symbol":"BTCUSDT","price":64123.5,"size":0.25,"side":"buy","time":1700000000000,"trade":"a1b2c3d"}'
    events = [b"id: %d\ndata: %b\n\n" % (number, data) for number in range(WARM_UP + count)]
    chunks = [b"%x\r\n%b\r\n" % (len(event), event) for event in events]
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        url = f"http://127.0.0.1:{server.getsockname()[1]}/"
        command = [sys.executable, __file__, "--client", client, "--url", url, "--events", str(count)]
        command += ["--live"] if is_live else []
        with subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0) as child, server.accept()[0] as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.recv(65536)
            connection.sendall(HEAD)
            for chunk in chunks if is_live else [b"".join(chunks)]:
                connection.sendall(chunk)
                if is_live:
                    child.stdout.read(1)
            return float(child.communicate()[0])


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure the CPU time per event of an HTTP stream.")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--events", type=int, default=100_000)
    parser.add_argument("--client", choices=CLIENTS, help=argparse.SUPPRESS)
    parser.add_argument("--url", help=argparse.SUPPRESS)
    parser.add_argument("--live", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.client:
        asyncio.run(CLIENTS[arguments.client](arguments.url, Meter(arguments.events, arguments.live)))
        return 0
    ratios = []
    for name, count in {"backlog": arguments.events, "live": arguments.events // 10}.items():
        rounds = [
            [measure(client, count, is_live=name == "live") for client in CLIENTS] for _ in range(arguments.rounds)
        ]
        bare_us, pydrm_us = map(statistics.median, zip(*rounds, strict=True))
        ratios.append(pydrm_us / bare_us)
        print(f"{name:8} aiohttp {bare_us:6.1f} µs   pydrm {pydrm_us:6.1f} µs   ratio {ratios[-1]:.2f}", flush=True)
    return int(max(ratios) > TARGET)


if __name__ == "__main__":
    sys.exit(main())
