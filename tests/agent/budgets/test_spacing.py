"""`Spacing` on three nodes that call each other directly, in virtual time."""

import asyncio
import contextlib
from itertools import pairwise
from types import SimpleNamespace

import pytest

from pydrm.agent.budgets.spacing import _PREFIX, SPACED_S, Spacing, _encode, _Query
from pydrm.agent.relay.activity import ActivityQueries
from pydrm.core.state.records.budgets import Budget
from pydrm.errors import Unavailable
from tests.agent.agent_cluster import LoopClock
from tests.agent.scripted import API, in_virtual_time


class Nodes:
    def __init__(self, per_s, holders="abc", rejected="abc"):
        self.state = SimpleNamespace(
            nodes="abc",
            budgets={API: Budget(API, requests_per_s=per_s)},
            index=SimpleNamespace(groups={API: dict.fromkeys(holders, 1)}),
        )
        self.clock, self.queries = LoopClock(), 0
        nodes = [SimpleNamespace(name=name, clock=self.clock, cluster=self) for name in "abc"]
        self.spacings = {node.name: Spacing(node, self._send) for node in nodes}
        self.receivers = {name: spacing.serving(None) for name, spacing in self.spacings.items()}
        for name in rejected:
            self.spacings[name].rate_limited(API)

    async def waits(self, names):
        """Let each of *names* ask at the same instant, and return how long they have waited, shortest first."""
        began = self.clock.now()

        async def wait(name):
            await self.spacings[name].wait(API, "requests", self.state.budgets[API].requests_per_s)
            return round(self.clock.now() - began, 2)

        return sorted(await asyncio.gather(*map(wait, names)))

    async def _send(self, node, payload, *, timeout):
        self.queries += 1
        self.receivers[node]("", payload, (response := asyncio.Future()).set_result)
        return await response


def unreachable(*_):
    raise Unavailable("cannot be reached")


def hanging(*_):
    pass


earlier_release = ActivityQueries("", None, None, None, None).serving(None)


@in_virtual_time
async def test_simultaneous_requests_are_spaced():
    assert await Nodes(2).waits("abc") == [0, 0.5, 1]


@in_virtual_time
async def test_nothing_waits_before_a_rate_limit():
    nodes = Nodes(2, rejected="")

    assert not any(await nodes.waits("abc" * 10))
    assert nodes.queries == 0


@in_virtual_time
async def test_spacing_ends_without_further_rate_limits():
    nodes = Nodes(2)
    await asyncio.sleep(SPACED_S + 1)

    assert not any(await nodes.waits("abc"))
    assert nodes.queries == 0


@pytest.mark.parametrize("name", "abc")
@pytest.mark.parametrize("responds", [True, False])
@in_virtual_time
async def test_caller_with_a_timeout_gets_through(name, responds):
    nodes = Nodes(1)
    await nodes.waits(name)
    if not responds:
        nodes.receivers = dict.fromkeys("abc", hanging)

    for _ in range(4):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(nodes.waits(name), 0.3)
            return
    pytest.fail("every wait timed out")


@in_virtual_time
async def test_late_query_leaves_no_state_of_a_removed_budget():
    nodes = Nodes(1)
    nodes.state.budgets.clear()
    for name in "abc":
        nodes.spacings[name].forget(API)
        nodes.receivers[name]("", _PREFIX + _encode(_Query(API, "requests", 1)), lambda _: None)

    assert not any(spacing._groups for spacing in nodes.spacings.values())


@pytest.mark.parametrize(("per_s", "holders"), [(0, "abc"), (0.01, "abc"), (100, "abc"), (2, "a")])
@in_virtual_time
async def test_no_query_is_sent(per_s, holders):
    nodes = Nodes(per_s, holders)

    assert not any(await nodes.waits(holders))
    assert nodes.queries == 0


@pytest.mark.parametrize("name", "abc")
@pytest.mark.parametrize("receiver", [unreachable, hanging, earlier_release])
@in_virtual_time
async def test_other_nodes_agree_on_the_next_timekeeper(name, receiver):
    nodes = Nodes(1)
    nodes.receivers[name] = receiver

    waits = await nodes.waits("abc".replace(name, ""))

    assert waits[0] <= 0.5
    assert [later - earlier for earlier, later in pairwise(waits)] == [1]
