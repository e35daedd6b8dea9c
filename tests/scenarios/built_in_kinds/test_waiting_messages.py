"""A rebalance leaves a live feed on its node while its messages wait for a failing callback."""

import asyncio
import contextlib
from collections import Counter, defaultdict

from aiohttp import web

from pydrm import Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster


class Exchange:
    """Live feeds with a message every two seconds, and an app whose database is down for the feeds in `broken`."""

    def __init__(self):
        self.sent, self.connects = Counter(), Counter()
        self.stored = defaultdict(list)
        self.broken = set()

    async def serve(self, request):
        id, socket = request.path[1:], web.WebSocketResponse()
        await socket.prepare(request)
        self.connects[id] += 1
        while not socket.closed:
            self.sent[id] += 1
            await socket.send_json(self.sent[id])
            with contextlib.suppress(TimeoutError):
                await socket.receive(timeout=2)
        return socket

    def register(self, drm):
        @drm.on_message("store")
        async def store(message):
            await asyncio.sleep(0.01)
            if message.resource.id in self.broken:
                raise ConnectionRefusedError("the database is down")
            self.stored[message.resource.id].append(int(message.data))


async def balance_during_outage(cluster, broken):
    """Open four feeds on node a, let the callbacks of *broken* fail, and rebalance."""
    exchange = Exchange()
    address = await cluster.serve_http(exchange.serve)
    a, b = await cluster.start_pair(exchange.register)
    await a.add([Websocket(id, url=f"ws://{address}/{id}", on_message="store") for id in "wxyz"])
    await asyncio.sleep(5)
    exchange.broken = set(broken)
    await asyncio.sleep(5)
    await b.uncordon("b")
    await b.balance()
    await asyncio.sleep(15)
    return exchange, b


def held_by_b(drm):
    return "".join(id for id in "wxyz" if drm.why(id)["holder"] == "b")


@with_cluster
async def test_balance_moves_the_other_feeds(cluster):
    exchange, b = await balance_during_outage(cluster, "yz")

    assert held_by_b(b) == "wx"
    assert exchange.connects == {"w": 2, "x": 2, "y": 1, "z": 1}


@with_cluster
async def test_load_evens_out_after_the_outage_and_no_message_of_it_is_lost(cluster):
    exchange, b = await balance_during_outage(cluster, "wxyz")
    assert held_by_b(b) == ""

    exchange.broken, sent = set(), dict(exchange.sent)
    await asyncio.sleep(30)

    assert len(held_by_b(b)) == 2
    assert all(exchange.stored[id][:count] == list(range(1, count + 1)) for id, count in sent.items())
