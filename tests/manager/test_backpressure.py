"""`publish` waits for a working receiver whose events fill the store, unless that would harm somebody else."""

import asyncio
import contextlib
from collections import Counter

import pytest
from aiohttp import web

from pydrm import Resource, Unavailable, Webhook, Websocket
from pydrm.core.state.records import events
from pydrm.manager.backpressure import ADDRESSES_MAX, WAITING_MAX
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import SIGNING_KEY

# The store has room for 20 events, so a call waits once it has 17.
ROOM, NEARLY_FULL = 20, 17


@pytest.fixture(autouse=True)
def small_store(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", ROOM)


class Shop:
    """
    A node with the webhooks "slow" and "quick", each of which gets its own topics and "both", and a feed's server.

    Attributes:
        slow_s: How long the slow receiver takes.
        status: The response to the events of `fill`.
        handled: How often the callback has begun with each of the feed's messages.
        forwarded: The messages that it has published.
    """

    def __init__(self, cluster, slow_s=100, status=200):
        self.cluster, self.slow_s, self.status = cluster, slow_s, status
        self.received, self.handled, self.forwarded = {"slow": [], "quick": []}, Counter(), []

    async def start(self, **fields):
        self.address = await self.cluster.serve_http(self._respond)
        self.drm = await self.cluster.start_node(self._register)
        common = {"secret": SIGNING_KEY, "allow": ["127.0.0.1/32"], "timeout": 120, **fields}
        for id in self.received:
            await self.drm.add(Webhook(id, url=f"http://{self.address}/{id}", topics=[f"{id}.#", "both"], **common))
        return self.drm

    async def fill(self, count=NEARLY_FULL):
        """Publish in another task, so that the caller doesn't count as a publisher for the slow webhook."""
        await asyncio.gather(*(self.drm.publish("slow", 0, event_id=f"old{number}") for number in range(count)))

    async def waits(self, *arguments, **options):
        """Publish in this task, and return whether that has taken half of the timeout."""
        began = self.cluster.clock.now()
        await self.drm.publish(*arguments, **options, timeout=10)
        return self.cluster.clock.now() - began >= 5

    def feed(self, query="?after={checkpoint}", **fields):
        position = {"checkpoint_field": "seq", "checkpoint_start": "0"} if query else {}
        url = f"ws://{self.address}/feed{query}"
        return Websocket("feed", url=url, on_message="forward", decode="json", **position, **fields)

    @property
    def dropped(self):
        return self.drm.status()["event_store"]["dropped"]

    def _register(self, drm):
        @drm.on_message
        async def forward(message):
            self.handled[message.data["seq"]] += 1
            await message.publish("slow", message.data)
            self.forwarded.append(message.data["seq"])

        @drm.on_connect
        async def start_at_the_end(connect):
            connect.url = connect.url.partition("?")[0]

        @drm.handler("outbox")
        async def outbox(hold):
            hold.ready()
            for topic in hold.resource["topics"]:
                await asyncio.create_task(hold.publish(topic, 1))
            await asyncio.Future()

    async def _respond(self, request):
        if request.path == "/feed":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            for seq in range(int(request.query.get("after", 0)) + 1, 6):
                await socket.send_json({"seq": seq})
            async for _ in socket:
                pass
            return socket
        if request.path == "/slow":
            await asyncio.sleep(self.slow_s)
        self.received[request.path[1:]].append(request.headers["webhook-id"])
        return web.Response(status=self.status if request.headers["webhook-id"].startswith("old") else 200)


@pytest.mark.parametrize("address", ["one topic", "many topics", "to"])
@with_cluster
async def test_import_loses_nothing(cluster, address):
    shop = Shop(cluster, slow_s=0.2)
    drm = await shop.start(ordered=True)
    ids = [f"e{number}" for number in range(ADDRESSES_MAX + 8)]

    for id in ids:
        topic = f"slow.{id}" if address == "many topics" else "slow"
        await drm.publish(topic, 1, event_id=id, to="slow" if address == "to" else None)
    await asyncio.sleep(5)

    assert (shop.received["slow"], shop.dropped) == (ids, 0)
    [warning] = cluster.logged("webhook.behind")
    assert "resource=slow" in warning


@with_cluster
async def test_only_a_new_event_waits_and_is_then_published(cluster):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await shop.fill(NEARLY_FULL - 1)

    assert [await shop.waits("slow", 1, event_id=id) for id in ("last", "old0", "new")] == [False, False, True]
    assert drm.status()["event_store"]["events"] == NEARLY_FULL + 1


@pytest.mark.parametrize("topics", [["quick"], ["both"], ["quick", "slow"]], ids=str)
@with_cluster
async def test_publisher_that_serves_another_webhook_does_not_wait(cluster, topics):
    shop = Shop(cluster)
    await shop.start(ordered=True)
    await shop.fill()

    assert [await shop.waits(topic, 1) for topic in topics] == [False] * len(topics)


@with_cluster
async def test_outbox_counts_as_one_publisher_whatever_its_tasks(cluster):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await shop.fill()

    await drm.add(Resource("outbox", kind="outbox", topics=["quick", "slow", "slow", "quick"]))
    await asyncio.sleep(1)

    assert len(shop.received["quick"]) == 2


@pytest.mark.parametrize("backlog", ["paused", "failing", "tried"])
@with_cluster
async def test_backlog_that_waiting_cannot_shorten_delays_nothing(cluster, backlog):
    shop = Shop(cluster, slow_s=0, status=500)
    drm = await shop.start(retry_schedule=[3600], ordered=backlog == "failing")
    if backlog == "paused":
        await drm.pause("slow")
    await shop.fill()
    await asyncio.sleep(15)
    if backlog == "tried":
        # The receiver works, and only rejects the older events.
        await drm.publish("slow", 1)
        await asyncio.sleep(0.1)

    assert not await shop.waits("slow", 1)


@with_cluster
async def test_calls_beyond_the_waiting_ones_pass_until_the_store_is_full_and_are_then_rejected(cluster):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await shop.fill()
    waiting = [asyncio.create_task(drm.publish("slow", 1, timeout=60)) for _ in range(WAITING_MAX)]
    await asyncio.sleep(1)

    assert [await shop.waits("slow", 1) for _ in range(ROOM - NEARLY_FULL)] == [False] * 3
    with pytest.raises(Unavailable, match="full of events for the webhook 'slow'; retry later") as rejected:
        await drm.publish("slow", 1)

    assert (rejected.value.unsent, shop.dropped, any(call.done() for call in waiting)) == (True, 0, False)
    for call in waiting:
        call.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await call
    assert await shop.waits("slow", 1), "the cancelled calls have freed their places"


@with_cluster
async def test_feed_that_resumes_waits_and_says_so(cluster):
    shop = Shop(cluster, slow_s=2)
    drm = await shop.start(ordered=True)
    await shop.fill()

    await drm.add(shop.feed())
    await asyncio.sleep(3)
    detail, forwarded = drm.resource("feed")["detail"], [*shop.forwarded]
    await asyncio.sleep(12)

    assert (detail, forwarded) == ("publish waits for the webhook 'slow', because the event store is nearly full", [1])
    assert (drm.resource("feed")["detail"], shop.forwarded, shop.dropped) == ("", [1, 2, 3, 4, 5], 0)


@pytest.mark.parametrize("fields", [{"query": ""}, {"when_full": "drop_oldest"}])
@with_cluster
async def test_feed_that_would_lose_messages_does_not_wait(cluster, fields):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await shop.fill()

    await drm.add(shop.feed(**fields))
    await asyncio.sleep(1)

    assert shop.forwarded == [1, 2, 3, 4, 5]


@with_cluster
async def test_feed_whose_hook_drops_its_position_does_not_wait(cluster):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await drm.add(shop.feed(on_connect="start_at_the_end"))
    await asyncio.sleep(1)
    await shop.fill(NEARLY_FULL - 5)

    await drm.set_checkpoint("feed", 987654321)
    await asyncio.sleep(2)

    assert shop.forwarded == [1, 2, 3, 4, 5] * 2


@with_cluster
async def test_planned_close_ends_the_wait_and_repeats_no_message(cluster):
    shop = Shop(cluster)
    drm = await shop.start(ordered=True)
    await shop.fill()
    await drm.add(shop.feed())
    await asyncio.sleep(0.5)

    await drm.add(shop.feed(queue=17))
    await asyncio.sleep(4)

    assert (shop.forwarded[:1], set(shop.handled.values())) == ([1], {1})
