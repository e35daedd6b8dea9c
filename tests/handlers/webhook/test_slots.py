"""A webhook's deliveries use its reserved slot and the node's shared ones, so other receivers can't stop them."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Webhook
from pydrm.handlers.webhook import kind
from pydrm.handlers.webhook.dispatcher import Dispatcher
from pydrm.handlers.webhook.slots import Slots
from tests.handlers.webhook.deliveries import SECRET
from tests.scenarios.built_in_kinds.cluster import with_cluster


def webhook(address, id, **fields):
    return Webhook(
        id, url=f"http://{address}/{id}", topics=["all", id], secret=SECRET, allow=["127.0.0.1/32"], **fields
    )


@with_cluster
async def test_hanging_receivers_do_not_delay_a_burst_for_a_healthy_one(cluster, monkeypatch):
    received = []

    async def receive(request):
        await asyncio.sleep(0.01 if request.path == "/healthy" else 3600)
        received.append(request.headers["webhook-id"])
        return web.Response()

    monkeypatch.setattr(kind, "POSTS_MAX", 4)
    address, drm = await cluster.serve_http(receive), await cluster.start_node(lambda drm: None)
    await drm.add(webhook(address, id) for id in ("ann", "bob", "healthy", "zoe"))
    await asyncio.sleep(1)

    await asyncio.gather(*(drm.publish("all", number) for number in range(8)))
    await drm.publish("healthy", 8)
    await asyncio.sleep(2)

    assert len(received) == 9


async def occupy(slots, running, name, seconds):
    async with slots.take():
        running.append(name)
        await asyncio.sleep(seconds)


@pytest.mark.parametrize(("own_s", "other_s"), [(1, 100), (100, 1)], ids=["reserved", "shared"])
@with_cluster
async def test_deliveries_take_whichever_slot_is_free_first_in_order(cluster, own_s, other_s):
    shared, running = asyncio.Semaphore(1), []
    own, other = Slots(shared), Slots(shared)
    calls = [(other, "other's reserved", 100), (other, "other's shared", other_s), (own, "first", own_s)]
    calls += [(own, name, 1) for name in ("second", "cancelled", "third")]
    tasks = [asyncio.create_task(occupy(slots, running, name, seconds)) for slots, name, seconds in calls]

    await asyncio.sleep(1.5)
    assert running[2:] == ["first", "second"]
    tasks[4].cancel()
    await asyncio.sleep(1)
    assert running[2:] == ["first", "second", "third"]

    await asyncio.wait(tasks)
    await shared.acquire()
    assert shared.locked(), "no slot was released twice"


@with_cluster
async def test_reserved_slot_is_offered_again_if_its_taker_gets_a_shared_one(cluster):
    shared, running = asyncio.Semaphore(0), []
    slots = Slots(shared)

    async with slots.take():
        tasks = [asyncio.create_task(occupy(slots, running, name, 100)) for name in ("first", "second")]
        await asyncio.sleep(1)
        shared.release()
    await asyncio.sleep(1)

    assert running == ["first", "second"]
    await asyncio.wait(tasks)


@with_cluster
async def test_edited_webhook_frees_its_queue_without_a_garbage_collection(cluster, monkeypatch):
    """The list stands for a reference cycle."""
    dispatchers, work = [], Dispatcher.work

    async def receive(request):
        return web.Response(status=500)

    def recorded_work(self):
        dispatchers.append(self)
        return work(self)

    monkeypatch.setattr(Dispatcher, "work", recorded_work)
    address, drm = await cluster.serve_http(receive), await cluster.start_node(lambda drm: None)

    for timeout in (10, 11, 12):
        await drm.add(webhook(address, "hook", timeout=timeout))
        await drm.publish("hook", 1)
        await asyncio.sleep(2)

    assert [len([*one._queue.events()]) for one in dispatchers] == [0, 0, 3]
