"""
Measures what a provider's trouble costs, and how soon its resources work again.

Three nodes with default settings use a real server on the loopback interface, in virtual time. So the results are
counts, and hardly depend on the machine. Run it from the root of a clone:

    python -m benchmarks.outage websockets --seconds 600    the server refuses connections
    python -m benchmarks.outage polls --resources 200       it responds with 500 to polls with an interval of a minute
    python -m benchmarks.outage revoked --resources 1       it responds with 401
    python -m benchmarks.outage errors --seconds 180        2% of a webhook's ten deliveries per second get 502
    python -m benchmarks.outage limit --seconds 180         a receiver allows ten requests per second, then sends 429
"""

import argparse
import asyncio
import contextlib
import logging
import random
import socket
import statistics
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable

from aiohttp import web

from pydrm import HttpPoll, ResourceManager, Webhook, Websocket
from tests.support.virtual_time import VirtualHost, VirtualTime

RATE = 10


class Provider:
    """
    Attributes:
        status: Returns the status of the next response.
        down: The paths whose last request or connection has failed.
        worked_at: When each path last began to work again.
    """

    def __init__(self, clock: VirtualTime, latency_s: float = 0.02) -> None:
        self.clock, self.port, self._latency_s = clock, free_port(), latency_s
        self.status: Callable[[], int] = lambda: 200
        self.responses: Counter[int] = Counter()
        self.down: set[str] = set()
        self.worked_at: dict[str, float] = {}
        self._open: dict[str, asyncio.Transport] = {}

    async def start(self) -> None:
        factory = web.Server(self._respond, access_log=None)
        self._server = await asyncio.get_running_loop().create_server(factory, "127.0.0.1", self.port, backlog=4096)

    def stop(self) -> None:
        self._server.close()
        self.drop_connections()

    def drop_connections(self) -> None:
        self.down.update(self._open)
        while self._open:
            self._open.popitem()[1].abort()

    async def _respond(self, request: web.BaseRequest) -> web.StreamResponse:
        status = self.status()
        self.responses[status] += 1
        await asyncio.sleep(self._latency_s)
        if status != 200:
            self.down.add(request.path)
        elif request.path in self.down:
            self.down.remove(request.path)
            self.worked_at[request.path] = self.clock.now()
        if status != 200 or "Upgrade" not in request.headers or request.transport is None:
            return web.json_response({}, status=status)
        self._open[request.path], response = request.transport, web.WebSocketResponse()
        await response.prepare(request)
        await response.receive()
        return response


class Warnings(logging.Handler):
    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        self.count += 1


async def outage(drm: ResourceManager, provider: Provider, options: argparse.Namespace) -> None:
    address, names = f"127.0.0.1:{provider.port}", [f"r{number}" for number in range(options.resources)]
    if options.scenario == "polls":
        await drm.add([HttpPoll(name, url=f"http://{address}/{name}", interval=60) for name in names])
        await asyncio.sleep(330)  # until they are spread over the interval
        provider.status = lambda: 500
    else:
        await drm.add([Websocket(name, url=f"ws://{address}/{name}") for name in names])
        await asyncio.sleep(10)
        provider.status = lambda: 401
        provider.stop() if options.scenario == "websockets" else provider.drop_connections()
    logging.getLogger("pydrm").addHandler(warnings := Warnings(logging.WARNING))
    for second in range(0, options.seconds, 60):
        provider.responses.clear()
        warnings.count, entries = 0, drm._running().engine.status().applied
        await asyncio.sleep(min(60, options.seconds - second))
        entries = drm._running().engine.status().applied - entries
        requests = provider.responses.total()
        print(f"minute {second // 60 + 1}: {requests} requests, {entries} Raft log entries, {warnings.count} warnings")
    provider.status, ended_at = lambda: 200, provider.clock.now()
    if options.scenario == "websockets":
        await provider.start()
    while provider.down:  # noqa: ASYNC110 (the server records the exact times)
        await asyncio.sleep(1)
    if delays := [at - ended_at for at in provider.worked_at.values()]:
        print(f"working again: half after {statistics.median(delays):.1f} s, all after {max(delays):.1f} s")


def token_bucket(clock: VirtualTime, burst: int, status: int = 429) -> Callable[[], int]:
    """Return a `Provider.status` that allows `RATE` requests per second, as nginx's `limit_req` does with `nodelay`."""
    tokens, filled_at = float(burst), clock.now()

    def limited() -> int:
        nonlocal tokens, filled_at
        tokens, filled_at = min(tokens + RATE * (clock.now() - filled_at), burst), clock.now()
        if tokens < 1:
            return status
        tokens -= 1
        return 200

    return limited


async def deliveries(drm: ResourceManager, provider: Provider, options: argparse.Namespace) -> None:
    clock, chance = provider.clock, random.Random(options.seed)
    limited = token_bucket(clock, options.burst)
    provider.status = limited if options.scenario == "limit" else lambda: 502 if chance.random() < 0.02 else 200
    url = f"http://127.0.0.1:{provider.port}/"
    await drm.add(Webhook("billing", url=url, topics="#", secret="whsec_" + "A" * 32, allow=["127.0.0.1/32"]))
    began, events = clock.now(), RATE * options.seconds
    # Behind the limit, there is always a backlog.
    rate = 4 * RATE if options.scenario == "limit" else RATE
    for number in range(events):
        await drm.publish("orders", {"id": number})
        await asyncio.sleep(began + number / rate - clock.now())
    await asyncio.sleep(began + options.seconds - clock.now())
    delivered = provider.responses[200]
    print(f"{delivered} of {events} events delivered, {provider.responses.total() - delivered} errors")


@contextlib.asynccontextmanager
async def cluster(clock: VirtualTime, size: int, seed: int) -> AsyncIterator[ResourceManager]:
    peers = {f"n{number}": f"127.0.0.1:{free_port()}" for number in range(size)}
    with tempfile.TemporaryDirectory() as directory:
        nodes = [
            ResourceManager(
                cluster="outage",
                node=name,
                bind=address,
                peers=peers,
                data_dir=f"{directory}/{name}",
                host=VirtualHost(clock, f"{name}{seed}"),
            )
            for name, address in peers.items()
        ]
        try:
            await asyncio.gather(*(node.start() for node in nodes))
            await asyncio.sleep(3)
            yield nodes[0]
        finally:
            await asyncio.gather(*(node.stop() for node in nodes))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


async def measure(clock: VirtualTime, options: argparse.Namespace) -> None:
    provider = Provider(clock)
    await provider.start()
    async with cluster(clock, options.nodes, options.seed) as drm:
        await (deliveries if options.scenario in ("errors", "limit") else outage)(drm, provider, options)
    provider.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=["websockets", "polls", "revoked", "errors", "limit"])
    parser.add_argument("--seconds", type=int, default=60, help="how long the trouble lasts")
    parser.add_argument("--resources", type=int, default=200)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--burst", type=int, default=20, help="how many requests the rate limit allows at once")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with VirtualTime() as clock:
        clock.run(measure(clock, options))


if __name__ == "__main__":
    main()
