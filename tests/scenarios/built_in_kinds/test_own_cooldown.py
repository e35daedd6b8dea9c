"""`hold_back` makes a resource without a group wait alone."""

import asyncio
import logging

import pytest

from pydrm import Fenced, Resource
from pydrm.agent.handles.parts.own_cooldown import OwnCooldown
from pydrm.system.clock import SystemClock
from pydrm.testing.recorded import RecordedHold
from tests.scenarios.built_in_kinds.cluster import with_cluster


class Quotes:
    """A custom kind that sends a request each second. Those of "btc" get a 429."""

    def __init__(self, delays_s=(30,)):
        self.delays_s, self.holds, self.requests = delays_s, {}, []

    def register(self, drm):
        drm.handler("quotes")(self.run)

    async def run(self, hold):
        self.holds[hold.resource.id] = hold
        hold.ready()
        while True:
            await hold.may_request()
            self.requests.append(hold.resource.id)
            for delay_s in self.delays_s if hold.resource.id == "btc" else ():
                hold.hold_back(delay_s, "429")
            await asyncio.sleep(1)


@pytest.mark.parametrize("fields", [{}, {"budget": ""}])
@with_cluster
async def test_only_the_rejected_resource_waits(cluster, fields):
    quotes = Quotes(delays_s=(30, 2))
    drm = await cluster.start_node(quotes.register)

    await drm.add(*(Resource(id, kind="quotes", **fields) for id in ("btc", "eth")))

    await asyncio.sleep(28.5)
    assert (quotes.requests.count("btc"), quotes.requests.count("eth")) == (1, 29)
    states = {id: (hold.held_back, hold.limited) for id, hold in quotes.holds.items()}
    assert states == {"btc": (True, True), "eth": (False, False)}
    assert drm.resource("btc")["detail"] == "waiting for its cooldown: 429"

    quotes.delays_s = (0, -1, float("nan"))
    await asyncio.sleep(6)
    assert (quotes.requests.count("btc"), drm.resource("btc")["detail"]) == (6, "")


def test_only_the_start_of_a_long_cooldown_is_logged(caplog):
    short, long = OwnCooldown(SystemClock()), OwnCooldown(SystemClock())

    with caplog.at_level(logging.INFO, "pydrm"):
        short.extend(2, "429", {"resource": "eth"})
        long.extend(3600, "429", {"resource": "btc"})
        long.extend(7200, "429", {"resource": "btc"})

    assert [(record.event_name, record.resource) for record in caplog.records] == [("third_party.held_back", "btc")]


@with_cluster
async def test_cooldown_delays_no_move_and_ends_with_its_hold(cluster):
    quotes = Quotes(delays_s=(3600,))
    a, b = await cluster.start_pair(quotes.register)
    await a.add(Resource("btc", kind="quotes"))
    await asyncio.sleep(2)
    request = asyncio.create_task(quotes.holds["btc"].may_request())

    await b.uncordon("b")
    await b.move("btc", "b")

    await asyncio.sleep(2)
    assert (quotes.holds["btc"].node, quotes.requests) == ("b", ["btc", "btc"])
    assert isinstance(request.exception(), Fenced)


def test_recorded_hold_does_not_wait():
    hold = RecordedHold(Resource("btc", kind="quotes"))

    hold.hold_back(3600)

    assert not hold.held_back
