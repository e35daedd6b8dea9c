"""One customer cannot use up a part of the node that all share. One node in virtual time, so these tests are quick."""

import asyncio
from collections import Counter

import pytest
from aiohttp import web

from pydrm import Resource, Webhook
from pydrm.handlers.http.client import HttpClient
from pydrm.handlers.webhook import kind
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import SIGNING_KEY
from tests.scenarios.isolation.provider import Provider
from tests.scenarios.isolation.troubles import hang


def webhook(id, address, topic):
    return Webhook(id, url=f"http://{address}/{id}", topics=topic, secret=SIGNING_KEY, allow=["127.0.0.1/32"])


@with_cluster
async def test_receivers_that_hang_in_all_shared_slots_delay_no_other_webhook(cluster, monkeypatch):
    async def receive(request):
        requests[request.path[1:4]] += 1
        return await hang() if request.path.startswith("/ann") else web.Response()

    monkeypatch.setattr(kind, "POSTS_MAX", 2)
    requests, address = Counter(), await cluster.serve_http(receive)
    drm = await cluster.start_node(lambda drm: None)
    await drm.add([webhook("bob", address, "bob"), *(webhook(f"ann{n}", address, "ann") for n in range(3))])
    await asyncio.sleep(2)
    for number in range(4):
        await drm.publish("ann", number)
    await asyncio.sleep(2)

    await drm.publish("bob", 0)
    await asyncio.sleep(1)

    assert requests == {"ann": 3 + 2, "bob": 1}


@pytest.mark.costly
@with_cluster
async def test_fan_out_is_spread_over_iterations_of_the_event_loop(cluster, monkeypatch):
    """Each request may need a TLS handshake, which takes milliseconds of CPU time."""

    def counting(*arguments, send=HttpClient.send, **options):
        if not started[-1]:
            asyncio.get_running_loop().call_soon(started.append, 0)
        started[-1] += 1
        return send(*arguments, **options)

    monkeypatch.setattr(HttpClient, "send", counting)
    started, address = [0], await cluster.serve_http(Provider().handle)
    drm = await cluster.start_node(lambda drm: None)
    await drm.add([webhook(f"ann:webhook:{number}", address, "ann") for number in range(50)])
    await asyncio.sleep(2)

    await drm.publish("ann", {"n": 0})
    await asyncio.sleep(1)

    assert sum(started) == 50
    assert max(started) <= 16


@pytest.mark.parametrize("trouble", ["hangs", "blocks"])
@with_cluster
async def test_flooded_channel_with_a_slow_callback_delays_no_other_channel(cluster, trouble):
    def register(drm):
        @drm.on_message
        async def ann(message):
            await hang() if trouble == "hangs" else cluster.clock.advance(0.01)

        @drm.on_message
        async def bob(message):
            provider.arrived("bob", message.data["n"])

    provider = Provider()
    fields = {"kind": "redis_pubsub", "url": f"redis://{await cluster.serve_tcp(provider.handle_redis)}", "queue": 10}
    drm = await cluster.start_node(register)
    await drm.add([Resource(id, channels=f"{id}:", on_message=id, decode="json", **fields) for id in ("ann", "bob")])
    await asyncio.sleep(1)

    provider.flood_channels(500, b"{}")
    provider.add_message()
    await asyncio.sleep(1)

    assert [*provider.arrived_at["bob"]] == [1]
