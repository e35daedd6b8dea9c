"""A saturated app leaves callbacks a fifth of the loop, and an idle app keeps its short pauses. Counts are exact."""

import asyncio
import itertools

import pytest

from pydrm.handlers.delivery.turns import Turns
from tests.handlers.delivery.busy_node import BusyNode
from tests.handlers.holds import lone_context
from tests.scenarios.built_in_kinds.cluster import with_cluster

# Five callbacks use up a short turn, and a sleeping task of the app waits for at most three turns.
CALLBACK_S = 0.0041
CALLS_MAX = 15


class Callbacks:
    def __init__(self, clock):
        self.clock = clock
        self.calls = 0
        self.tasks = []

    async def compute(self, message=None):
        self.calls += 1
        self.clock.advance(CALLBACK_S)

    async def compute_around_a_query(self, message):
        await self.compute()
        await self._finish(after_s=0.001)

    async def spawn(self, message):
        await self.compute()
        self.tasks.append(asyncio.create_task(self._finish(after_s=0)))

    async def spawn_a_query(self, message):
        await self.compute()
        self.tasks.append(asyncio.create_task(self._finish(after_s=0.001)))

    async def _finish(self, after_s):
        if after_s:
            await asyncio.sleep(after_s)
        self.clock.advance(5 * CALLBACK_S)  # enough for a gap that would lengthen the turns

    async def most_calls_in_a_pause(self, total, collects_garbage_at=None):
        """Be an idle app until there were *total* calls."""
        counts = [self.calls]
        while self.calls < total:
            await asyncio.sleep(0.005)
            counts.append(self.calls)
            if len(counts) == collects_garbage_at:
                self.clock.advance(0.4)
        return max(after - before for before, after in itertools.pairwise(counts))


async def with_backlogs(cluster, callback, feeds, length):
    node = await BusyNode(cluster).start()
    callbacks = Callbacks(cluster.clock)
    node.neighbour = getattr(callbacks, callback)
    await node.add_neighbours(feeds)
    await node.send_backlogs(length)
    return callbacks


async def saturate(clock, iterations_s, total_s):
    for iteration_s in iterations_s * round(total_s / sum(iterations_s)):
        clock.advance(iteration_s)
        await asyncio.sleep(0)


@pytest.mark.costly
@pytest.mark.parametrize("iterations_s", [[0.125], [0.06], [0.25, 0, 0], [0.6, 0, 0, 0, 0, 0]], ids=str)
@pytest.mark.parametrize("feeds", [1, 50])
@with_cluster
async def test_saturated_app_leaves_a_backlog_about_a_fifth(cluster, feeds, iterations_s):
    callbacks = await with_backlogs(cluster, "compute", feeds, 2000 // feeds)

    await saturate(cluster.clock, iterations_s, total_s=1500 * CALLBACK_S)

    assert 0.18 < callbacks.calls / (1500 + callbacks.calls) < 0.27


@with_cluster
async def test_turns_are_short_again_once_the_app_is_idle(cluster):
    callbacks = await with_backlogs(cluster, "compute", 1, 1000)
    await saturate(cluster.clock, [0.125], total_s=2)
    await asyncio.sleep(0.6)

    assert await callbacks.most_calls_in_a_pause(1000) <= CALLS_MAX


@pytest.mark.costly
@pytest.mark.parametrize("callback", ["compute", "compute_around_a_query", "spawn"])
@with_cluster
async def test_callbacks_own_work_is_not_mistaken_for_a_busy_app(cluster, callback):
    callbacks = await with_backlogs(cluster, callback, 60, 8)

    assert await callbacks.most_calls_in_a_pause(480) <= CALLS_MAX


@pytest.mark.costly
@with_cluster
async def test_spawned_work_does_not_keep_lengthening_the_turns(cluster):
    """Two of the longest turns would have 60 calls."""
    callbacks = await with_backlogs(cluster, "spawn_a_query", 1, 2000)

    assert await callbacks.most_calls_in_a_pause(2000) < 35


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("at", [2, 3, 4, 20])
@with_cluster
async def test_garbage_collection_lengthens_no_turn(cluster, at):
    callbacks = await with_backlogs(cluster, "compute", 10, 40)

    assert await callbacks.most_calls_in_a_pause(400, collects_garbage_at=at) <= CALLS_MAX


@pytest.mark.parametrize("nodes", [2, 7])
@with_cluster
async def test_nodes_on_one_loop_do_not_lengthen_each_others_turns(cluster, nodes):
    async def deliver_backlog(delay_s):
        await asyncio.sleep(delay_s)
        turns = Turns(clock.now)
        context = lone_context(clock=clock)
        for _ in range(400):
            if (now := clock.now()) >= turns.ends_at:
                await turns.wait(context, "r", now, now)
            await callbacks.compute()

    clock = cluster.clock
    callbacks = Callbacks(clock)

    backlogs = asyncio.gather(*(deliver_backlog(0.2 * node) for node in range(nodes)))

    assert await callbacks.most_calls_in_a_pause(400 * nodes) <= nodes * CALLS_MAX
    await backlogs
