"""The README's `forward`, between a shop and a customer's receiver, in virtual time."""

import asyncio

from aiohttp import web

from pydrm import ConfigurationError, Webhook, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.printed import printed

SIGNING_KEY = "whsec_" + "A" * 32


async def forwarded(cluster, orders, account=7):
    """Let the shop send *orders*, and the last second's again after a reconnect. Return the node and what arrived."""
    received = []

    async def serve(request):
        if request.path == "/hook":
            received.append(await request.json())
            return web.Response()
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        for order in orders:
            if order["time"] >= int(request.query["since"]):
                await socket.send_json(order)
        await socket.receive()
        return socket

    address = await cluster.serve_http(serve)
    drm = await cluster.start_node(printed("README:forward").register, data_dir=":memory:")
    hook = {"topics": "orders.7", "secret": SIGNING_KEY, "allow": ["127.0.0.1/32"], "ordered": True}
    await drm.add(Webhook("hook", url=f"http://{address}/hook", **hook))
    feed = {"on_message": "forward", "decode": "json", "checkpoint_field": "time", "checkpoint_start": 0}
    await drm.add(Websocket("feed", url=f"ws://{address}/?since={{checkpoint}}", values={"account": account}, **feed))
    await asyncio.sleep(30)
    await drm.reconnect("feed")
    await asyncio.sleep(30)
    return drm, received


@with_cluster
async def test_update_in_the_same_second_is_forwarded_once(cluster):
    orders = [{"id": 1, "time": 100, "status": status} for status in ("created", "paid")]

    _, received = await forwarded(cluster, orders)

    assert received == orders


@with_cluster
async def test_order_that_is_too_large_is_counted_as_lost_and_the_feed_continues(cluster):
    before, large, after = {"time": 1}, {"time": 2, "note": "x" * 300_000}, {"time": 3}

    drm, received = await forwarded(cluster, [before, large, after])

    assert received == [before, after]
    assert (drm.resource("feed")["state"], drm.resource("feed")["cause"]) == ("open", "")
    assert drm.status()["messages"]["discarded_messages"] == 1
    [warning] = cluster.records
    assert "cannot forward an order" in warning.getMessage()


@with_cluster
async def test_other_error_of_publish_stalls_the_feed_and_skips_nothing(cluster):
    drm, received = await forwarded(cluster, [{"time": 1}], account="*")

    assert received == []
    assert ConfigurationError.__name__ in drm.resource("feed")["detail"]
    assert drm.status()["messages"]["discarded_messages"] == 0
