"""The agent keeps to the limits of `pacing`, and nothing waits for them forever. Virtual time."""

import asyncio
from functools import partial
from unittest.mock import Mock

import pytest

from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.launcher import Handlers
from pydrm.agent.pacing.arrivals import SIZE_FIRST
from pydrm.agent.pacing.file_queue import FileQueue
from pydrm.agent.pacing.opens import WAIT_MAX_S
from pydrm.core.commands.budgets import HoldBack
from pydrm.core.commands.handles import HandleRef, Postpone, Release
from pydrm.errors import Permanent
from tests.agent.agent_cluster import Actor, AgentCluster, LoopClock, until
from tests.agent.scripted import Provider, in_virtual_time, working
from tests.core.build import numbered

# --- opens -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("was_restored", "is_slow"), [(True, True), (False, False)])
@in_virtual_time
async def test_resources_reopen_slowly_only_after_a_second_loss_of_the_lease(was_restored, is_slow):
    """Opening all at once may have cost the lease. The cluster's expiry of a lost lease is no second loss."""
    cluster = AgentCluster()
    node = cluster.add_node("a")
    node.lose_lease()
    if was_restored:
        node.regain_lease()
    node.expire()
    node.join()

    cluster.add(*numbered(10))
    await asyncio.sleep(0.5)

    assert (len(node.actor.runs) < 10) == is_slow


async def overload_the_loop():
    """Make each iteration of the event loop take 30 ms."""
    loop = asyncio.get_running_loop()
    while True:
        loop._now_s += 0.03
        await asyncio.sleep(0)


@pytest.mark.parametrize(("fails", "lags", "grows"), [(False, False, True), (True, False, False), (False, True, False)])
@in_virtual_time
async def test_concurrent_opens_grow_only_while_they_succeed_and_the_loop_keeps_up(fails, lags, grows):
    """More attempts would provoke a ban from a third party that rejects them, or cost an overloaded node its lease."""

    class Connecting(Actor):
        async def keep(self, hold):
            if fails:
                raise Permanent("rejected")
            await super().keep(hold)

    cluster = AgentCluster()
    node = cluster.add_node("a", Connecting(opens_in_s=0.3), open_concurrency=2)
    load = asyncio.create_task(overload_the_loop() if lags else asyncio.sleep(0))

    cluster.add(*numbered(10))
    await asyncio.sleep(4)
    load.cancel()

    assert len(node.actor.runs) == 10
    assert (node.actor.busiest > 2) == grows


@in_virtual_time
async def test_handler_that_waits_for_a_file_descriptor_starts_once_there_is_one(monkeypatch):
    limit = Mock(**{"room.return_value": 0})
    monkeypatch.setattr("pydrm.agent.pacing.file_queue.file_limit", limit)
    files = FileQueue(LoopClock(), may_raise=False)
    monkeypatch.setattr("tests.agent.agent_cluster.Handlers", partial(Handlers, files=files))
    cluster = AgentCluster()
    node = cluster.add_node("a")
    cluster.add("r")
    await asyncio.sleep(0.2)
    assert not node.actor.runs

    limit.room.return_value = 1
    await asyncio.sleep(0.2)

    assert cluster.is_open("r")


# --- moves -----------------------------------------------------------------------------------------------------------


class WaitingAtALimit(Provider):
    """Twelve connections of the group "g" stay on the draining node "a" until "b" is ready for them."""

    async def begin(self, *, cooldown_ms=0):
        self.add(*numbered(24), group="g")
        await until(lambda: self.is_open(*numbered(24)))
        self.moving = [id for id in numbered(24) if self.claim(id).node == "a"]
        if cooldown_ms:
            self.do(HoldBack("a", 1, "g", cooldown_ms, "429"))
        self.drain("a")
        self.do(Postpone("a", 1, self.handles_of(self.moving)))
        await asyncio.sleep(0.5)

    def handles_of(self, ids):
        return tuple(HandleRef(id, 0, self.claim(id).token) for id in ids)

    def prepared(self):
        """Return the moving resources for which "b" has a handle."""
        return [id for id in self.moving if (id, 0) in self.nodes["b"].agent.handles]


@in_virtual_time
async def test_next_holder_is_ready_for_only_one_window_of_connections():
    cluster = WaitingAtALimit(working, nodes="ab")
    cluster.reject = lambda command: isinstance(command, Release)

    await cluster.begin()

    assert len(cluster.prepared()) == SIZE_FIRST


@in_virtual_time
async def test_window_stays_full_for_as_long_as_a_cooldown_lasts():
    """All prepared connections move as soon as it ends."""
    cluster = WaitingAtALimit(working, nodes="ab")
    await cluster.begin(cooldown_ms=60_000)

    cluster.nodes["b"].agent.changed([(id, 0) for id in cluster.moving])
    await asyncio.sleep(WAIT_MAX_S + 1)

    assert len(cluster.prepared()) == SIZE_FIRST


@pytest.mark.parametrize("how", ["removed", "released early"])
@in_virtual_time
async def test_moves_that_have_ended_make_room_in_the_window(how):
    cluster = WaitingAtALimit(working, nodes="ab")
    await cluster.begin(cooldown_ms=60_000)
    first = cluster.prepared()

    if how == "removed":
        cluster.remove(*first)
    else:
        cluster.do(Release("a", 1, cluster.handles_of(first)))
    await asyncio.sleep(WAIT_MAX_S + 1)

    assert len(set(cluster.prepared()) - set(first)) == 12 - SIZE_FIRST


@in_virtual_time
async def test_new_resources_do_not_wait_in_the_window_of_moves():
    cluster = AgentCluster()
    node = cluster.add_node("a", Actor(opens_in_s=5))

    cluster.add(*numbered(SIZE_FIRST + 1), group="g")
    await asyncio.sleep(0.5)

    assert len(node.actor.runs) == SIZE_FIRST + 1


@in_virtual_time
async def test_stopping_node_hands_over_faster_if_its_deadline_is_near():
    """The resources that remain would be dropped."""

    async def left_after_2_s(deadline_s):
        cluster = AgentCluster()
        a = cluster.add_node("a", handoff_window=1)
        names = numbered(40)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))
        cluster.add_node("b", Actor(opens_in_s=0.5))
        cluster.drain("a")
        a.agent.hand_over_by(LoopClock().now() + deadline_s)
        await asyncio.sleep(2)
        return a.agent.handle_count

    assert await left_after_2_s(deadline_s=1) < await left_after_2_s(deadline_s=60) - 5


@in_virtual_time
async def test_detail_before_the_first_result_does_not_free_a_slot():
    """A plain hook that waits for a thread sets such a detail."""
    cluster, actor = AgentCluster(), Actor()

    async def wait_for_thread(hold):
        context_of(hold).status.waiting("thread", "waiting for a thread")
        await asyncio.sleep(0.5)
        await working(hold)

    actor.script = wait_for_thread
    cluster.add_node("a", actor, open_concurrency=4)
    cluster.add(*(f"r{number}" for number in range(12)))

    await asyncio.sleep(0.4)
    assert sum(actor.runs.values()) == 4
