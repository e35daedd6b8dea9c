"""A node's watermark: one record for everything that is due, committed to the log and passed to the next holder."""

import asyncio
import contextlib

import pytest

from pydrm.agent.checkpoints.waiters import RESOLVE_BATCH
from pydrm.agent.handles.interface.hold import Hold
from pydrm.core.codec import encode_checkpoint
from pydrm.core.commands.handles import RaiseWatermark
from pydrm.errors import Fenced, InvalidResource
from tests.agent.agent_cluster import Actor, AgentCluster, AgentNode, refusing, run_scenario, until
from tests.core.build import numbered


class Acting:
    """
    Handlers that have saved their start position and act when the test tells them to.

    Attributes:
        holds: The newest hold of each resource.
        given: The watermark that each handler began with, by resource.
    """

    def __init__(self, actor: Actor) -> None:
        self.holds: dict[str, Hold] = {}
        self.given: dict[str, list[float]] = {}
        self.parting: object = None
        self.closes_in_s = 0.0
        self._actor = actor
        actor.script = self

    async def __call__(self, hold: Hold) -> None:
        self.holds[hold.resource.id] = hold
        self.given.setdefault(hold.resource.id, []).append(hold.last_watermark)
        await hold.checkpoint("begun")
        try:
            await self._actor.keep(hold)
        finally:
            if self.parting is not None:
                hold.note_checkpoint(self.parting)
            await asyncio.sleep(self.closes_in_s)


def acting(cluster: AgentCluster, name: str, **options: float) -> tuple[AgentNode, Acting]:
    actor = Actor()
    return cluster.add_node(name, actor, **options), Acting(actor)


def raised(cluster: AgentCluster) -> list[float]:
    return [command.until_us / 1e6 for command in cluster.commands if isinstance(command, RaiseWatermark)]


def test_watermark_is_committed_before_the_handler_continues() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        node, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        await handlers.holds["r"].raise_watermark(987.5)

        [watermark] = cluster.state.watermarks.values()
        assert (watermark.by, watermark.until_us) == (("a", node.agent.incarnation), 987_500_000)

    run_scenario(scenario)


def test_one_record_is_enough_for_all_handlers_that_wait() -> None:
    """It is proposed when the least patient handler can wait no longer, with the latest of their times."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        ids = numbered(100)
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))
        loop = asyncio.get_running_loop()

        began_s = loop.time()
        async with asyncio.TaskGroup() as tasks:
            for number, id in enumerate(ids):
                tasks.create_task(handlers.holds[id].raise_watermark(500.0 + number, patience=0.4 + number))
                await asyncio.sleep(0.001)

        assert raised(cluster) == [599.0]
        assert 0.4 <= loop.time() - began_s < 0.5

    run_scenario(scenario)


def test_time_below_the_watermark_needs_no_wait() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        cluster.add("r", "s")
        await until(lambda: cluster.is_open("r", "s"))
        await handlers.holds["r"].raise_watermark(500.0)

        async with asyncio.timeout(0.001):
            await handlers.holds["s"].raise_watermark(499.0, patience=60)

        assert raised(cluster) == [500.0]

    run_scenario(scenario)


def test_waiting_handlers_resume_a_few_at_a_time() -> None:
    """As with checkpoints, and for the same reason."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        ids = numbered(3 * RESOLVE_BATCH)
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))
        in_progress = most = 0

        async def act(id: str) -> None:
            nonlocal in_progress, most
            await handlers.holds[id].raise_watermark(500.0)
            in_progress += 1
            most = max(most, in_progress)
            await asyncio.sleep(0)
            in_progress -= 1

        await asyncio.gather(*(act(id) for id in ids))

        assert len(raised(cluster)) == 1
        assert most == RESOLVE_BATCH

    run_scenario(scenario)


def test_next_holder_gets_the_watermark_of_a_dead_node() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        a, at_a = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        await at_a.holds["r"].raise_watermark(500.0)
        _, at_b = acting(cluster, "b")
        a.expire()
        await until(lambda: cluster.is_open("r", by="b"))

        assert (at_a.given["r"], at_b.given["r"]) == ([0.0], [500.0])

    run_scenario(scenario)


def test_next_holder_gets_no_watermark_after_a_graceful_close() -> None:
    """The checkpoint that the handler sets while closing is complete, so no watermark is needed."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, at_a = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        await at_a.holds["r"].raise_watermark(500.0)
        at_a.parting = "here"
        _, at_b = acting(cluster, "b")
        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))

        assert at_b.given["r"] == [0.0]

    run_scenario(scenario)


def test_watermark_raised_during_close_does_not_apply_to_another_closing_handler() -> None:
    """The handler's final checkpoint was saved long before the handler was gone. Only "s" acts after its own."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, at_a = acting(cluster, "a", checkpoint_interval_s=0.1)
        cluster.add("r", "s")
        await until(lambda: cluster.is_open("r", "s"))
        at_a.parting = "here"
        at_a.closes_in_s = 1.5
        _, at_b = acting(cluster, "b")
        cluster.drain("a")
        await asyncio.sleep(0.5)
        assert cluster.state.checkpoints["r", 0].value == encode_checkpoint("here")
        await at_a.holds["s"].raise_watermark(500.0)
        await until(lambda: cluster.is_open("r", "s", by="b"))

        assert at_b.given == {"r": [0.0], "s": [500.0]}

    run_scenario(scenario)


def test_after_an_end_without_a_final_checkpoint_the_next_holder_gets_the_watermark() -> None:
    """The handler's unsaved checkpoint may be older than its last act."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a, at_a = acting(cluster, "a", checkpoint_interval_s=3600)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        at_a.holds["r"].note_checkpoint("of before")
        await at_a.holds["r"].raise_watermark(500.0)
        a.lose_lease()
        await until(lambda: a.agent.handle_count == 0)
        _, at_b = acting(cluster, "b")
        cluster.drain("a")
        a.regain_lease()
        await until(lambda: cluster.is_open("r", by="b"))

        assert at_b.holds["r"].last_checkpoint == "begun"
        assert at_b.given["r"] == [500.0]

    run_scenario(scenario)


def test_with_overlap_the_next_holder_gets_the_active_holders_watermark() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, at_a = acting(cluster, "a")
        cluster.add("r", overlap=True)
        await until(lambda: cluster.is_open("r"))
        await at_a.holds["r"].raise_watermark(500.0)
        _, at_b = acting(cluster, "b")
        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))

        assert at_b.given["r"] == [500.0]

    run_scenario(scenario)


def test_a_handler_that_runs_again_gets_the_watermark_of_its_own_node() -> None:
    """Its lease lapsed briefly, so it could not save its position."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        await handlers.holds["r"].raise_watermark(500.0)
        a.lose_lease()
        await until(lambda: a.agent.handle_count == 0)
        a.regain_lease()
        await until(lambda: len(handlers.given["r"]) == 2)

        assert handlers.given["r"] == [0.0, 500.0]

    run_scenario(scenario)


def test_watermark_is_retried_without_quorum() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        a.reachable = False
        waiting = asyncio.create_task(handlers.holds["r"].raise_watermark(500.0))
        await asyncio.sleep(10)
        assert not waiting.done()

        a.reachable = True
        await waiting
        assert raised(cluster) == [500.0]

    run_scenario(scenario)


def test_handlers_of_a_former_incarnation_get_fenced_and_its_watermark_does_not_count() -> None:

    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = acting(cluster, "a")
        cluster.add("r", "s")
        await until(lambda: cluster.is_open("r", "s"))
        await handlers.holds["s"].raise_watermark(600.0)
        a.reachable = False
        hold = handlers.holds["r"]
        in_progress = asyncio.create_task(hold.raise_watermark(700.0))
        await asyncio.sleep(1)
        gathered = asyncio.create_task(hold.raise_watermark(800.0))
        await asyncio.sleep(1)
        a.expire()
        a.join()
        for task in (in_progress, gathered):
            with pytest.raises(Fenced):
                await task
        a.reachable = True
        await until(lambda: cluster.is_open("r", "s"))

        await handlers.holds["r"].raise_watermark(550.0)

        assert raised(cluster) == [600.0, 550.0]

    run_scenario(scenario)


def test_new_incarnation_raises_its_watermark_despite_a_pending_old_proposal() -> None:
    """No handler of the old incarnation remains, and the new one's deadline is later than the old one's."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        waiting = asyncio.create_task(handlers.holds["r"].raise_watermark(700.0, patience=5))
        await asyncio.sleep(1)
        a.expire()
        a.join()
        with pytest.raises(Fenced):
            await waiting
        await until(lambda: cluster.is_open("r"))

        async with asyncio.timeout(11):
            await handlers.holds["r"].raise_watermark(700.0, patience=10)

        assert raised(cluster) == [700.0]

    run_scenario(scenario)


def test_former_holder_is_fenced_regardless_of_the_watermark() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        hold = handlers.holds["r"]
        await hold.raise_watermark(500.0)
        a.lose_lease()

        with pytest.raises(Fenced):
            await hold.raise_watermark(400.0)

    run_scenario(scenario)


@pytest.mark.parametrize("ahead_s", [11.0, 1e6, 1e30, float("inf"), float("nan")])
def test_a_time_in_the_future_is_refused_before_anything_is_proposed(ahead_s: float) -> None:
    """A time in milliseconds, for example, would cover all acts of this node for years."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        with pytest.raises(InvalidResource, match=r"until.*Unix timestamp that is not in the future"):
            await handlers.holds["r"].raise_watermark(asyncio.get_running_loop().time() + ahead_s)
        assert raised(cluster) == []

    run_scenario(scenario)


@pytest.mark.plants_bug
def test_rejected_watermark_releases_no_waiter_and_does_not_block_later_ones() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        cluster.reject = refusing(RaiseWatermark)
        with pytest.raises(Fenced):
            await handlers.holds["r"].raise_watermark(500.0)
        cluster.reject = lambda command: False
        await handlers.holds["r"].raise_watermark(501.0)

        assert raised(cluster) == [501.0]

    run_scenario(scenario)


def test_cancelling_one_wait_does_not_end_the_others() -> None:
    """If no handler is left that waits, nothing is proposed."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = acting(cluster, "a")
        cluster.add("r", "s")
        await until(lambda: cluster.is_open("r", "s"))
        for ids in (["r", "s"], ["r"]):
            tasks = [asyncio.create_task(handlers.holds[id].raise_watermark(500.0, patience=0.1)) for id in ids]
            await asyncio.sleep(0.05)
            tasks[0].cancel()
            for task in tasks:
                with contextlib.suppress(asyncio.CancelledError):
                    await task
            await asyncio.sleep(1)

        assert raised(cluster) == [500.0]

    run_scenario(scenario)
