"""Large JSON is decoded in a turn, and is only copied for a retry if a callback has changed it."""

from __future__ import annotations

import asyncio
from decimal import Decimal
from unittest.mock import Mock

import pytest
from aiohttp import web

from pydrm import HttpPoll, Temporary
from pydrm.handlers.delivery.decoding import LARGE_BYTES, copied, decoded
from pydrm.handlers.http_poll import notifier
from tests.handlers.delivery.busy_node import BusyNode
from tests.real_kinds.cluster import with_cluster


async def serve(request):
    return web.json_response({"price": 1, "padding": "x" * LARGE_BYTES})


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


@pytest.mark.parametrize("convert", [int, float, Decimal])
@with_cluster
async def test_retry_gets_what_an_earlier_callback_has_left(cluster, convert, monkeypatch):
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
    monkeypatch.setattr(notifier, "copied", copy := Mock(wraps=copied))
    drm = await cluster.start_node(register)
    url = f"http://{await cluster.serve_http(serve)}"

    await drm.add(HttpPoll("r", url=url, interval=60, decode="json", on_response="first", on_change="second"))
    await asyncio.sleep(5)

    assert (types, copy.called) == ([convert, convert], convert is not int)
