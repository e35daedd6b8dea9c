"""
Compares the CPU time per request of an http_poll resource and of bare aiohttp.

    python -m benchmarks.http_poll [--rounds 3] [--pollers 2000] [--interval 5] [--seconds 15]   (with pydrm installed)

The clients alternate, each in its own processes:

    - bare aiohttp with the same limits, in a loop for each url
    - one node with its data directory on disk, and an interval so long that each poll is first claimed in the Raft log
    - three such nodes that share the pollers, so that each claim is written three times
    - one node with a slightly shorter interval, whose polls are not claimed

The nodes' CPU time is split into the app's thread, which polls, and the other threads, which replicate. Their idle CPU
time is shown too. The server is a separate process with a fixed response. The measurement starts once all pollers run.
"""

import argparse
import asyncio
import contextlib
import json
import os
import platform
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import aiohttp
import attrs

from pydrm import Resource, ResourceManager

BODY = b'{"price": 100, "text": "' + b"x" * 200 + b'"}'
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(BODY) + BODY
# At this interval or longer, each poll is first claimed in the Raft log; see `pydrm.handlers.http_poll.poller`.
CLAIMED_FROM_S = 5.0
NEVER_S = 86_400.0
START_TIMEOUT_S = 90.0
SETTLE_S = 4.0  # from the first request until all are open


class Server(asyncio.Protocol):
    """A minimal HTTP server: one response for each request head."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        global responses
        heads = data.count(b"\r\n\r\n")
        responses += heads
        assert isinstance(self.transport, asyncio.Transport)
        self.transport.write(RESPONSE * heads)


responses = 0


async def serve() -> None:
    server = await asyncio.get_running_loop().create_server(Server, "127.0.0.1", 0, backlog=4096)
    print(server.sockets[0].getsockname()[1], flush=True)
    loop = asyncio.get_running_loop()
    while await loop.run_in_executor(None, sys.stdin.readline):
        print(responses, flush=True)


async def bare(port: int, pollers: int, interval_s: float) -> None:
    timeout = aiohttp.ClientTimeout(total=30)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), timeout=timeout) as session:

        async def poll(number: int) -> None:
            await asyncio.sleep(number / pollers * min(interval_s, 5.0))
            while True:
                began_s = time.monotonic()
                async with session.get(f"http://127.0.0.1:{port}/r{number}", allow_redirects=False) as response:
                    await response.read()
                await asyncio.sleep(began_s + interval_s - time.monotonic())

        async with asyncio.TaskGroup() as tasks:
            for number in range(pollers):
                tasks.create_task(poll(number))


async def managed(port: int, pollers: int, interval_s: float, binds: list[str]) -> None:
    """Run the node at the first of *binds*. The other nodes run this function in their own processes."""
    names = [f"n{bind.rpartition(':')[2]}" for bind in binds]
    peers = dict(zip(names[1:], binds[1:], strict=True))
    with tempfile.TemporaryDirectory(prefix="pydrm-benchmark-") as directory:
        bind = binds[0] if peers else None
        node = ResourceManager(cluster="bench", node=names[0], bind=bind, peers=peers, data_dir=directory)
        async with node as drm:
            url = f"http://127.0.0.1:{port}/{{id}}"
            # Adding is idempotent, so every node does it.
            await drm.add(
                Resource(f"r{number}", kind="http_poll", url=url, interval=interval_s) for number in range(pollers)
            )
            await asyncio.Event().wait()


@attrs.frozen
class Cost:
    """
    The CPU time of all of a client's processes in microseconds: per request, or per second when idle.

    Attributes:
        polling: The time of the threads that poll.
        others: The time of all other threads.
    """

    polling: float
    others: float

    @property
    def whole(self) -> float:
        return self.polling + self.others


def measure(client: str, options: argparse.Namespace, interval_s: float, nodes: int = 1) -> Cost:
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(_child("serve"))
        port = int(_line(server))
        binds = [f"127.0.0.1:{bind}" for bind in _free_ports(nodes)]
        processes = [
            stack.enter_context(
                _child(client, str(port), str(options.pollers), str(interval_s), *binds[first:], *binds[:first])
            )
            for first in range(nodes)
        ]
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while interval_s != NEVER_S and not _response_count(server):
            if time.monotonic() > deadline_s:
                raise SystemExit(f"{client} sent no request within {START_TIMEOUT_S:g} s")
            time.sleep(0.1)
        time.sleep(SETTLE_S + min(interval_s, CLAIMED_FROM_S))
        before, responses_before = [_cpu_s(process.pid) for process in processes], _response_count(server)
        time.sleep(options.seconds)
        after, requests = [_cpu_s(process.pid) for process in processes], _response_count(server) - responses_before
        ended = [process.poll() for process in processes]
        assert not any(ended), f"a client exited unexpectedly: {ended}"
        # With NEVER_S, the only requests are the first ones of pollers that a busy machine has opened late.
        per = options.seconds if interval_s == NEVER_S else requests
        polling, whole = (
            sum(then[n] - now[n] for then, now in zip(after, before, strict=True)) / per * 1e6 for n in (0, 1)
        )
        return Cost(polling, whole - polling)


def _free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as closing:
        sockets = [closing.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in sockets]


@contextlib.contextmanager
def _child(*arguments: str):  # type: ignore[no-untyped-def]
    process = subprocess.Popen(
        [sys.executable, __file__, "child", *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def _line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline()


def _response_count(server: subprocess.Popen[str]) -> int:
    assert server.stdin is not None
    server.stdin.write("\n")
    server.stdin.flush()
    return int(json.loads(_line(server)))


def _cpu_s(pid: int) -> tuple[float, float]:
    """Return the user and system time of the main thread, and of all threads (proc_pid_stat(5), fields 14 and 15)."""
    paths = (f"/proc/{pid}/task/{pid}/stat", f"/proc/{pid}/stat")
    main, whole = (Path(path).read_text().rpartition(")")[2].split() for path in paths)
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    return (int(main[11]) + int(main[12])) / ticks_per_s, (int(whole[11]) + int(whole[12])) / ticks_per_s


def show(label: str, values: list[float], target: str = "") -> None:
    numbers = (min(values), statistics.median(values), max(values))
    print(f"  {label:<64}{target:>8}" + "".join(f"{number:>10.2f}" for number in numbers), flush=True)


def main() -> int:
    if sys.argv[1:2] == ["child"]:
        child(*sys.argv[2:])
        return 0
    parser = argparse.ArgumentParser(description="Measure the CPU time per request of an HTTP poll.")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="the number of measurements")
    parser.add_argument("--pollers", type=int, default=2000, metavar="N")
    parser.add_argument("--interval", type=float, default=CLAIMED_FROM_S, metavar="S", help="5 or more")
    parser.add_argument("--seconds", type=float, default=15.0, metavar="S", help="how long to measure")
    options = parser.parse_args()
    print(
        f"{options.pollers} pollers, {options.rounds} rounds, {os.cpu_count()} CPUs, Python {platform.python_version()}"
    )
    print(f"{'us of CPU per request':<66}" + "".join(f"{it:>{8 if it == 'target' else 10}}" for it in COLUMNS))
    short_s = CLAIMED_FROM_S - 1
    modes = {
        f"bare aiohttp, every {options.interval:g} s": ("bare", options.interval, 1),
        f"http_poll, every {short_s:g} s, unclaimed": ("managed", short_s, 1),
        f"http_poll, every {options.interval:g} s, claimed; one node": ("managed", options.interval, 1),
        f"http_poll, every {options.interval:g} s, claimed; three nodes": ("managed", options.interval, 3),
        "three nodes, idle: us per second": ("managed", NEVER_S, 3),
    }
    costs: dict[str, list[Cost]] = {mode: [] for mode in modes}
    for _ in range(options.rounds):
        for mode, (client, interval_s, nodes) in modes.items():
            costs[mode].append(measure(client, options, interval_s, nodes))
    baseline, short, one, three, idle = costs.values()
    for mode, measured in costs.items():
        show(mode, [cost.whole for cost in measured])
        if measured is not baseline:
            show("    polling threads", [cost.polling for cost in measured])
    for label, measured in (("unclaimed", short), ("one node", one), ("three nodes", three)):
        ratios = [
            managed_cost.whole / bare_cost.whole for managed_cost, bare_cost in zip(measured, baseline, strict=True)
        ]
        show(f"http_poll / bare; {label}", ratios, "<= 1.3")
    ratios = [managed_cost.polling / bare_cost.whole for managed_cost, bare_cost in zip(three, baseline, strict=True)]
    show("http_poll / bare; three nodes, polling threads only", ratios)
    requests_per_s = options.pollers / options.interval
    ratios = [(m.whole - i.whole / requests_per_s) / b.whole for m, i, b in zip(three, idle, baseline, strict=True)]
    show("http_poll / bare; three nodes, minus idle CPU time", ratios)
    return 0


COLUMNS = ("target", "min", "median", "max")


def child(role: str, *arguments: str) -> None:
    if role == "serve":
        asyncio.run(serve())
        return
    port, pollers, interval_s = int(arguments[0]), int(arguments[1]), float(arguments[2])
    if role == "bare":
        asyncio.run(bare(port, pollers, interval_s))
    else:
        asyncio.run(managed(port, pollers, interval_s, list(arguments[3:])))


if __name__ == "__main__":
    sys.exit(main())
