"""A checkpoint that is nearly due shares the log entry of another command. These tests need whole nodes."""

import asyncio

import pytest

from pydrm import Resource
from pydrm.core.codec import decode_checkpoint
from pydrm.testing.simulation import SimulatedCluster

pytestmark = pytest.mark.costly


class Feed:
    """One resource, whose checkpoint 1 has just been saved, and whose checkpoint 2 is due in a second."""

    def __init__(self, cluster, holds):
        self.cluster = cluster
        cluster.run(2.0)
        cluster.add(Resource("feed", kind="feed"), via="a")
        cluster.run(1.0)
        [(self.hold, self.node)] = [(hold, cluster.nodes[name]) for name, hold in holds.items()]
        self.call(lambda: self.hold.checkpoint(1))
        self.node.host.app.call_soon(self.hold.note_checkpoint, 2)

    @property
    def saved(self):
        return decode_checkpoint(self.node.state.checkpoints["feed", 0].value)

    def call(self, function):
        tasks = []
        self.node.host.app.call_soon(lambda: tasks.append(self.node.host.app.create_task(function())))
        self.cluster.run(0.05)
        return tasks[0].result()

    async def publish(self):
        """Return the checkpoint that is saved when the event is."""
        await self.hold.publish("orders", {})
        return self.saved


@pytest.fixture
def feed():
    holds = {}

    def set_up(drm, host):
        @drm.handler("feed", guarded=True)
        async def run(hold):
            holds[host.name] = hold
            hold.ready()
            await asyncio.Event().wait()

    with SimulatedCluster(1, set_up=set_up, settings={"checkpoint_interval": 1.0}) as cluster:
        yield Feed(cluster, holds)


def test_checkpoint_that_is_nearly_due_is_saved_with_an_event(feed):
    feed.cluster.run(0.8)
    assert feed.saved == 1

    assert feed.call(feed.publish) == 2


def test_checkpoint_neither_leaves_much_earlier_nor_waits_for_an_event(feed):
    feed.cluster.run(0.5)
    feed.call(feed.publish)
    feed.cluster.run(0.3)
    assert feed.saved == 1

    feed.cluster.run(0.2)
    assert feed.saved == 2


def test_events_keep_their_order_when_a_checkpoint_joins_the_first(feed):
    cluster = feed.cluster
    cluster.add(cluster.webhook("hook", once=False, ordered=True), via="a")
    cluster.run(0.8)

    async def publish_three():
        await asyncio.gather(*(feed.hold.publish("orders.new", {}, event_id=id) for id in "xyz"))
        return feed.saved

    assert feed.call(publish_three) == 2
    cluster.run(1.0)
    assert [id for _, id in cluster.receiver.arrived] == ["x", "y", "z"]
