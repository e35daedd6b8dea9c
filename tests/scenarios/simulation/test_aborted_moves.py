"""After an aborted move with `overlap`, the holder keeps a lower fencing token than its target used, and warns."""

import asyncio
import logging

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS, TTL_S


class Feeds:
    """
    Resources on node a that write to a store, which rejects lower fencing tokens. The other nodes are cordoned.

    Attributes:
        opens_on_b: Whether node b reports its connections as open, which completes a move.
    """

    def __init__(self, count, *, overlap=True):
        self.opens_on_b = False
        self.ids = [f"feed{number}" for number in range(count)]
        self._highest, self._stored = {}, set()
        self.cluster = SimulatedCluster(1, lease_ttl=TTL_S, even_after=3600, set_up=self._set_up)
        CLUSTERS.append(self.cluster)
        self.cluster.run(2)
        # After a first rebalancing, an uncordon postpones the next one.
        self.call(lambda drm: drm.balance())
        self.call(lambda drm: asyncio.gather(drm.cordon("b"), drm.cordon("c")))
        self.call(lambda drm: drm.add(Resource(id, kind="feed", overlap=overlap) for id in self.ids))

    def call(self, work):
        """Run *work* with the manager of node a, and let the cluster act on it."""
        node, tasks = self.cluster.nodes["a"], []

        async def run():
            await work(node.manager)

        node.host.app.call_soon(lambda: tasks.append(node.host.app.create_task(run())))
        self.cluster.run(3)
        tasks[0].result()

    def move_to_b(self):
        self.call(lambda drm: drm.uncordon("b"))
        self.call(lambda drm: asyncio.gather(*(drm.move(id, "b") for id in self.ids)))

    def stored(self):
        """Return the resources from which the store accepts writes."""
        self._stored.clear()
        self.cluster.run(2)
        return self._stored

    def _set_up(self, drm, host):
        async def feed(hold):
            if hold.node != "b" or self.opens_on_b:
                hold.ready()
            id = hold.resource.id
            while True:
                if hold.token >= self._highest.get(id, 0):
                    self._highest[id] = hold.token
                    self._stored.add(id)
                await asyncio.sleep(1)

        drm.handler("feed", feed, guarded=True)


def warnings(caplog):
    return [record for record in caplog.records if getattr(record, "event_name", "") == "resource.move_aborted"]


async def pause_and_resume(drm):
    await drm.pause("feed0")
    await drm.resume("feed0")


async def drain_and_uncordon(drm):
    await drm.drain("a")
    await drm.uncordon("a")


@pytest.mark.parametrize("remedy", [pause_and_resume, drain_and_uncordon])
def test_warning_names_the_resource_and_remedies_that_work(caplog, remedy):
    feeds = Feeds(1)
    feeds.move_to_b()

    feeds.cluster.kill("b")
    feeds.cluster.run(TTL_S + 2)

    [warning] = warnings(caplog)
    assert (warning.levelno, warning.node, warning.resource) == (logging.WARNING, "a", "feed0")
    for words in ("the move of feed0 to b", "lower fencing token", "pause and resume", "`pydrm drain a`"):
        assert words in warning.getMessage()
    assert feeds.stored() == set()

    feeds.call(lambda drm: drm.uncordon("c"))
    feeds.call(remedy)
    assert feeds.stored() == {"feed0"}


@pytest.mark.parametrize(("fault", "count"), [("kill", 510), ("stop", 30)])
def test_batch_is_logged_once(caplog, fault, count):
    """The cluster takes the resources from a dead node in steps of 500."""
    feeds = Feeds(count)
    feeds.move_to_b()

    getattr(feeds.cluster, fault)("b")
    feeds.cluster.run(TTL_S + 2 if fault == "kill" else 30)

    [warning] = warnings(caplog)
    assert warning.count == count
    assert f"and {count - 3} more" in warning.getMessage()


def test_holder_that_restarts_does_not_repeat_the_warning(caplog):
    feeds = Feeds(1)
    feeds.move_to_b()
    feeds.cluster.kill("b")
    feeds.cluster.start("b")
    feeds.cluster.run(TTL_S + 2)
    assert len(warnings(caplog)) == 1

    feeds.cluster.kill("a")
    feeds.cluster.start("a")
    feeds.cluster.run(TTL_S + 5)

    assert feeds.cluster.nodes["a"].manager.resource("feed0")["holder"] is not None
    assert len(warnings(caplog)) == 1


def test_stopping_holder_logs_nothing(caplog):
    feeds = Feeds(1)
    feeds.move_to_b()
    feeds.cluster.stop("a")
    feeds.cluster.run(0.5)

    feeds.cluster.kill("b")
    feeds.cluster.run(TTL_S + 2)

    assert feeds.cluster.nodes["c"].manager.resource("feed0")["holder"] in ("a", "c")
    assert warnings(caplog) == []


def test_completed_move_logs_nothing(caplog):
    feeds = Feeds(3)
    feeds.opens_on_b = True

    feeds.move_to_b()

    assert {row["holder"] for row in feeds.cluster.nodes["a"].manager.resources()} == {"b"}
    assert warnings(caplog) == []


def test_aborted_move_without_overlap_logs_nothing(caplog):
    feeds = Feeds(3, overlap=False)
    feeds.call(lambda drm: drm.uncordon("b"))
    manager = feeds.cluster.nodes["a"].manager
    feeds.cluster.block_app("b", 60)
    id = next(row["id"] for row in manager.resources() if row["holder"] == "a")
    token = manager.resource(id)["token"]
    feeds.cluster.move(id, "b", via="a")
    feeds.cluster.run(0.2)
    assert f"move {id} to b: done" in "\n".join(feeds.cluster.trace)

    feeds.cluster.kill("b")
    feeds.cluster.run(TTL_S + 2)

    assert (manager.resource(id)["holder"], manager.resource(id)["token"]) == ("a", token)
    assert warnings(caplog) == []
