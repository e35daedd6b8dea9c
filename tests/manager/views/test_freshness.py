"""A query raises Unavailable instead of answering from a copy of the state that may be outdated."""

import asyncio
import contextvars

import pytest

from pydrm import Resource, ResourceManager, Unavailable
from pydrm.manager.dispatch import CutOff
from pydrm.manager.views.freshness import GRACE_S
from pydrm.system.admin_requests import ACCEPTS_STALE
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.virtual_time import VirtualHost

LEASE_S = 3
FEED = Resource("feed", kind="idle")


def register(drm):
    @drm.handler
    async def idle(hold):
        drm.context_of_hold = contextvars.copy_context()
        hold.ready()
        await asyncio.Event().wait()


async def assert_all_raise(drm, why):
    of_feed = (drm.get, drm.resource, drm.why, drm.get_checkpoint, drm.history)
    of_all = (drm.resources, drm.assignments, drm.audit, drm.budgets.list, drm.settings.get, drm.voters.names)
    for query in (*(lambda query=query: query("feed") for query in of_feed), *of_all):
        with pytest.raises(Unavailable, match=why):
            query()
    for coroutine in (drm.activity, drm.webhooks.failed, drm.applied.configured):
        with pytest.raises(Unavailable, match=why):
            await coroutine()
    assert (drm.status()["has_majority"], drm.holds("feed")) == (False, False)


def stale(query):
    context = contextvars.copy_context()
    context.run(ACCEPTS_STALE.set, True)
    return context.run(query)


async def holder_without_its_voter(cluster):
    """Return the node that holds the feed, and the voter, which has just stopped."""
    a, b = await cluster.start_pair(register, lease_ttl=LEASE_S)
    await a.add(FEED)
    await asyncio.sleep(1)
    assert a.holds(FEED)
    await b.stop()
    return a, b


def test_queries_raise_before_the_start():
    asyncio.run(assert_all_raise(ResourceManager(cluster="test", node="a"), "start it first"))


@with_cluster
async def test_queries_raise_until_the_node_has_joined(cluster):
    peers = {"b": f"127.0.0.1:{cluster._ports.reserve()}"}
    drm = ResourceManager(cluster="test", node="a", role="worker", peers=peers, host=VirtualHost(cluster.clock, "a"))

    async with drm.lifespan():
        await assert_all_raise(drm, "has not joined")
        with pytest.raises(Unavailable) as early:
            stale(drm.resources)
        await asyncio.sleep(GRACE_S)
        with pytest.raises(Unavailable) as late:
            drm.resources()

    # Other web workers wait for a start, but not for one that is stuck.
    assert [isinstance(raised.value, CutOff) for raised in (early, late)] == [False, True]
    await assert_all_raise(drm, "stopped before it had joined")


@with_cluster
async def test_queries_outlast_an_election_but_not_a_loss_of_quorum(cluster):
    a, b = await holder_without_its_voter(cluster)

    await asyncio.sleep(LEASE_S + 1)
    assert a.get("feed") == FEED
    await asyncio.sleep(GRACE_S)
    await assert_all_raise(a, "has had no quorum")

    assert stale(lambda: a.get("feed")) == FEED
    assert a.context_of_hold.run(a.get, "feed") == FEED
    assert b.get("feed") == FEED, "a stopped node"


@with_cluster
async def test_copy_in_a_forked_process_expires(cluster, monkeypatch):
    drm = await cluster.start_node(register, lease_ttl=LEASE_S)
    await drm.add(FEED)

    with monkeypatch.context() as patch:
        patch.setattr(drm._node, "_process", 0)
        assert drm.get("feed") == FEED
        patch.setattr(drm._node.lease, "up_to_date_at", cluster.clock.now() - LEASE_S - GRACE_S)

        with pytest.raises(Unavailable, match="forked"):
            drm.get("feed")
