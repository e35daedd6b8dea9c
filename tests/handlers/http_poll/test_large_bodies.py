"""Large JSON is decoded in a turn, and a retry gets it as the earlier callbacks have left it."""

import asyncio
import tracemalloc
from decimal import Decimal

import pytest
from aiohttp import web

from pydrm import HttpPoll, Temporary
from pydrm.handlers.delivery.decoding import LARGE_BYTES, decoded
from pydrm.handlers.http_poll import notifier
from tests.handlers.delivery.busy_node import BusyNode
from tests.scenarios.built_in_kinds.cluster import with_cluster


async def serve(request):
    return web.json_response({"price": 1, "padding": "x" * LARGE_BYTES})


@pytest.mark.costly
@with_cluster
async def test_bodies_that_arrive_together_are_decoded_in_turns(cluster, monkeypatch):
    async def serve_together(request):
        await barrier.wait()
        return await serve(request)

    node, barrier = await BusyNode(cluster).start(), asyncio.Barrier(12)
    monkeypatch.setattr(notifier, "decoded", lambda *args: node.block_for("poll") or decoded(*args))
    fields = {"interval": 60, "decode": "json", "on_response": "skip"}
    urls = [f"http://{await cluster.serve_http(serve_together)}" for _ in range(12)]

    async with node.app_is_responsive():
        await node.drm.add([HttpPoll(f"p{n}", url=url, **fields) for n, url in enumerate(urls)])
        await asyncio.sleep(10)

    assert len(node.handled) == 12


@pytest.mark.parametrize("convert", [float, Decimal])
@with_cluster
async def test_retry_gets_what_an_earlier_callback_has_left(cluster, convert):
    def register(drm):
        @drm.on_message
        async def first(response):
            response.data["price"] = convert(response.data["price"])

        @drm.on_message(on_error="retry")
        async def second(response):
            types.append(type(response.data.pop("price")))
            if len(types) == 1:
                raise Temporary("the database is down")

    types = []
    drm = await cluster.start_node(register)
    url = f"http://{await cluster.serve_http(serve)}"

    await drm.add(HttpPoll("r", url=url, interval=60, decode="json", on_response="first", on_change="second"))
    await asyncio.sleep(5)

    assert types == [convert, convert]


@pytest.mark.parametrize("is_cyclic", [False, True])
@with_cluster
async def test_references_that_a_callback_adds_are_not_expanded(cluster, is_cyclic):
    def register(drm):
        @drm.on_message
        async def first(response):
            data = response.data
            data["links"] = [data] if is_cyclic else [data["padding"]] * 500
            tracemalloc.start()

        @drm.on_message(on_error="retry")
        async def second(response):
            peaks.append(tracemalloc.get_traced_memory()[1])
            tracemalloc.stop()

    peaks = []
    drm = await cluster.start_node(register)
    url = f"http://{await cluster.serve_http(serve)}"

    await drm.add(HttpPoll("r", url=url, interval=60, decode="json", on_response="first", on_change="second"))
    await asyncio.sleep(5)

    [peak] = peaks
    assert peak < 50 * LARGE_BYTES
