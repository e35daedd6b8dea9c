"""`hold_back` makes a resource without a group wait alone."""

import asyncio

import pytest

from pydrm import Reconnect, Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


class Quotes:
    """A custom kind that sends a request each second. A request of a resource in *limited* gets a 429."""

    def __init__(self, *limited, reconnects=False):
        self.limited, self.reconnects = set(limited), reconnects
        self.holds, self.requests, self.sent_at = [], [], []

    def register(self, drm):
        drm.handler("quotes")(self.run)

    async def run(self, hold):
        self.holds.append(hold)
        hold.ready()
        while True:
            await hold.may_request()
            self.requests.append(hold.resource.id)
            self.sent_at.append(asyncio.get_running_loop().time())
            if hold.resource.id in self.limited:
                hold.hold_back(30, "429")
                if self.reconnects:
                    raise Reconnect("429")
            await asyncio.sleep(1)


@pytest.mark.parametrize("fields", [{}, {"budget": ""}])
@with_cluster
async def test_requests_wait_for_the_cooldown_and_other_resources_do_not(cluster, fields):
    quotes = Quotes("btc")
    drm = await cluster.start_node(quotes.register)

    await drm.add(*(Resource(id, kind="quotes", **fields) for id in ("btc", "eth")))
    await asyncio.sleep(29)

    assert quotes.requests.count("btc") == 1
    assert quotes.requests.count("eth") >= 28
    assert {hold.resource.id: (hold.held_back, hold.limited) for hold in quotes.holds} == {
        "btc": (True, True),
        "eth": (False, False),
    }
    assert drm.resource("btc")["detail"] == "waiting for the cooldown of btc@quotes: 429"
    assert [row["group"] for row in drm.budgets.list()] == ["btc@quotes"]
    assert len(drm._node.agent.limiter._gates) == 1

    quotes.limited.clear()
    await asyncio.sleep(7)

    assert quotes.requests.count("btc") >= 5
    assert drm.resource("btc")["detail"] == ""
    assert drm.budgets.list() == []


@with_cluster
async def test_next_attempt_waits_for_the_cooldown(cluster):
    quotes = Quotes("btc", reconnects=True)
    drm = await cluster.start_node(quotes.register)

    await drm.add(Resource("btc", kind="quotes"))
    await asyncio.sleep(29)

    assert len(quotes.holds) == 1
    assert "pydrm budgets resume btc@quotes" in str(drm.why("btc"))

    await asyncio.sleep(4)

    assert len(quotes.holds) == 2


@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.parametrize("action", ["resume the resource", "resume the kind", "change"])
@with_cluster
async def test_operator_ends_the_cooldown(cluster, action, reconnects):
    quotes = Quotes("btc", reconnects=reconnects)
    drm = await cluster.start_node(quotes.register)
    await drm.add(Resource("btc", kind="quotes"))
    await asyncio.sleep(5)
    assert quotes.requests == ["btc"]
    quotes.limited.clear()

    if action == "change":
        await drm.add(Resource("btc", kind="quotes", key="new"))
    else:
        assert await drm.budgets.resume("quotes" if action == "resume the kind" else "btc@quotes")
    await asyncio.sleep(5)

    assert len(quotes.requests) > 2
    assert len(quotes.holds) == (2 if reconnects or action == "change" else 1)


@pytest.mark.parametrize("overlap", [False, True])
@with_cluster
async def test_cooldown_follows_the_resource_to_another_node(cluster, overlap):
    quotes = Quotes("btc")
    a, b = await cluster.start_pair(quotes.register)
    await b.add(Resource("btc", kind="quotes", overlap=overlap))
    await asyncio.sleep(1)

    await b.uncordon("b")
    await a.stop()
    await asyncio.sleep(35)

    assert 30 <= quotes.sent_at[1] - quotes.sent_at[0] < 35
    assert [hold.node for hold in quotes.holds] == ["a", "b"]


@with_cluster
async def test_cooldown_that_begins_during_a_move_reaches_the_next_holder(cluster):
    holds = []

    async def quotes(hold):
        holds.append(hold)
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            if hold.node == "a":
                hold.hold_back(30)

    a, b = await cluster.start_pair(lambda drm: drm.handler(quotes))
    await b.add(Resource("btc", kind="quotes", overlap=True))
    await asyncio.sleep(1)

    await b.uncordon("b")
    await b.move("btc", "b")
    await asyncio.sleep(15)

    assert [(hold.node, hold.held_back) for hold in holds[1:]] == [("b", True)]
    assert a._node.agent.limiter._gates == {}


@with_cluster
async def test_removal_leaves_no_cooldown_or_gate(cluster):
    quotes = Quotes("btc")
    drm = await cluster.start_node(quotes.register)
    await drm.add(Resource("btc", kind="quotes"), Resource("eth", kind="quotes"))
    await asyncio.sleep(5)
    assert drm.budgets.list()

    await drm.remove("btc", "eth")
    await asyncio.sleep(1)
    next(hold for hold in quotes.holds if hold.resource.id == "eth").hold_back(30)
    await asyncio.sleep(1)

    limiter = drm._node.agent.limiter
    assert (drm.budgets.list(), limiter._gates, limiter.rate_limits._rejected) == ([], {}, {})
