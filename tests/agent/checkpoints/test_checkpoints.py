"""Checkpoints, from a handler to the next holder."""

import asyncio

import pytest

from pydrm.agent.checkpoints.checkpoints import BATCHED_MIN
from pydrm.agent.checkpoints.waiters import RESOLVE_BATCH
from pydrm.agent.handles.interface.hold import Hold
from pydrm.core.codec import decode_checkpoint
from pydrm.core.commands.handles import SaveCheckpoints
from pydrm.core.state.records.checkpoints import CHECKPOINT_BYTES_MAX
from pydrm.errors import Fenced, InvalidResource
from tests.agent.agent_cluster import Actor, AgentCluster, AgentNode, refusing, run_scenario, until
from tests.core.build import numbered


def saved(cluster: AgentCluster, id: str) -> object:
    checkpoint = cluster.state.checkpoints.get((id, 0))
    return decode_checkpoint(checkpoint.value) if checkpoint is not None else None


def saves(cluster: AgentCluster) -> list[SaveCheckpoints]:
    return [command for command in cluster.commands if isinstance(command, SaveCheckpoints)]


class Counting:
    """
    Handlers that go on counting where the one before stopped.

    Attributes:
        holds: The newest hold of each resource.
        began_at: The checkpoint that each handler began with, by resource.
    """

    def __init__(self, actor: Actor) -> None:
        self.holds: dict[str, Hold] = {}
        self.began_at: dict[str, list[object]] = {}
        self.parting: object = None
        self._actor = actor
        actor.script = self

    async def __call__(self, hold: Hold) -> None:
        self.holds[hold.resource.id] = hold
        self.began_at.setdefault(hold.resource.id, []).append(hold.last_checkpoint)
        try:
            await self._actor.keep(hold)
        finally:
            if self.parting is not None:
                hold.note_checkpoint(self.parting)


def counting(cluster: AgentCluster, name: str, **options: float) -> tuple[AgentNode, Counting]:
    actor = Actor()
    return cluster.add_node(name, actor, **options), Counting(actor)


def test_checkpoint_is_committed_before_the_handler_continues() -> None:
    """The handler then has it as `last_checkpoint`."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        await handlers.holds["r"].checkpoint({"position": 42, "raw": b"x"})

        assert saved(cluster, "r") == {"position": 42, "raw": b"x"}
        assert handlers.holds["r"].last_checkpoint == {"position": 42, "raw": b"x"}

    run_scenario(scenario)


def test_the_next_holder_begins_where_the_last_one_stopped() -> None:
    """After a crash it resumes from the last saved checkpoint; after a graceful stop, from the last one set."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, at_a = counting(cluster, "a", checkpoint_interval_s=3600)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        await at_a.holds["r"].checkpoint(1)
        at_a.parting = 2
        b, at_b = counting(cluster, "b", checkpoint_interval_s=3600)
        cluster.drain("a")
        await until(lambda: cluster.is_open("r", by="b"))
        assert at_b.began_at["r"] == [2]

        await at_b.holds["r"].checkpoint(3)
        counting(cluster, "c")
        b.expire()
        await until(lambda: cluster.is_open("r", by="c"))
        assert saved(cluster, "r") == 3

    run_scenario(scenario)


def test_checkpoints_are_coalesced_per_interval_and_the_newest_wins() -> None:
    """A thousand checkpoints in ten seconds produce about ten entries."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=1.0)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        for number in range(1000):
            handlers.holds["r"].note_checkpoint(number)
            await asyncio.sleep(0.01)
        await handlers.holds["r"].checkpoint("end")

        assert saved(cluster, "r") == "end"
        assert 8 <= len(saves(cluster)) <= 13

    run_scenario(scenario)


def test_checkpoints_of_many_resources_are_batched() -> None:
    """Simultaneous checkpoints of a hundred handlers produce one command."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        ids = [f"r{number}" for number in range(100)]
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))

        await asyncio.gather(*(handlers.holds[id].checkpoint(id) for id in ids))

        assert len(saves(cluster)) == 1
        assert [saved(cluster, id) for id in ids] == ids

    run_scenario(scenario)


def test_checkpoints_with_patience_are_batched() -> None:
    """A checkpoint without patience flushes the waiting ones."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        ids = [f"r{number}" for number in range(20)]
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))

        async def one_after_the_other() -> None:
            async with asyncio.TaskGroup() as tasks:
                for id in ids:
                    tasks.create_task(handlers.holds[id].checkpoint(id, patience=10))
                    await asyncio.sleep(0.02)
                assert saves(cluster) == []
                await handlers.holds["r0"].checkpoint("at once")

        async with asyncio.timeout(1):
            await one_after_the_other()

        assert len(saves(cluster)) == 1
        assert [saved(cluster, id) for id in ids] == ["at once", *ids[1:]]

    run_scenario(scenario)


def test_batch_is_flushed_when_patience_expires_or_it_is_full() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        ids = [f"r{number}" for number in range(BATCHED_MIN)]
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))
        loop = asyncio.get_running_loop()

        began_s = loop.time()
        await asyncio.gather(*(handlers.holds[id].checkpoint(id, patience=0.5) for id in ids[1:]))
        assert 0.5 <= loop.time() - began_s < 0.6
        await asyncio.sleep(2)

        began_s = loop.time()
        await asyncio.gather(*(handlers.holds[id].checkpoint(id, patience=0.5) for id in ids))
        assert loop.time() - began_s < 0.1

    run_scenario(scenario)


def test_handlers_of_one_batch_resume_a_few_at_a_time() -> None:
    """Otherwise a node with many pollers would send the requests of a whole entry at the same instant."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        ids = [f"r{number}" for number in range(3 * RESOLVE_BATCH)]
        cluster.add(*ids)
        await until(lambda: cluster.is_open(*ids))
        in_progress = most = 0

        async def save_and_ask(id: str) -> None:
            nonlocal in_progress, most
            await handlers.holds[id].checkpoint(id)
            in_progress += 1
            most = max(most, in_progress)
            await asyncio.sleep(0)
            in_progress -= 1

        await asyncio.gather(*(save_and_ask(id) for id in ids))

        assert len(saves(cluster)) == 1
        assert most == RESOLVE_BATCH

    run_scenario(scenario)


def test_throttled_checkpoint_does_not_delay_others() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=3600)
        cluster.add("often", "seldom")
        await until(lambda: cluster.is_open("often", "seldom"))
        await handlers.holds["often"].checkpoint(1)
        handlers.holds["often"].note_checkpoint(2)
        await asyncio.sleep(1)

        async with asyncio.timeout(1):
            await handlers.holds["seldom"].checkpoint(1)

        assert saved(cluster, "often") == 1

    run_scenario(scenario)


def test_cancelled_wait_affects_neither_the_save_nor_other_waiters() -> None:
    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        waiters = [asyncio.create_task(handlers.holds["r"].checkpoint(number, patience=0.5)) for number in (1, 2)]
        await asyncio.sleep(0)
        waiters[1].cancel()

        await waiters[0]
        assert saved(cluster, "r") == 2

    run_scenario(scenario)


def test_checkpoint_wait_raises_fenced_when_the_token_is_stale() -> None:
    """The next holder may have resumed from an older checkpoint."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=0.0)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        counting(cluster, "b")
        cluster.force("r")

        with pytest.raises(Fenced):
            await handlers.holds["r"].checkpoint("late")
        assert saved(cluster, "r") is None

    run_scenario(scenario)


def test_unacknowledged_checkpoint_is_retried() -> None:
    """Its handler keeps waiting, even if a newer checkpoint has replaced it."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = counting(cluster, "a", checkpoint_interval_s=0.0)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        a.reachable = False
        first = asyncio.create_task(handlers.holds["r"].checkpoint(1))
        await asyncio.sleep(1.0)
        second = asyncio.create_task(handlers.holds["r"].checkpoint(2))
        await asyncio.sleep(1.0)
        assert not first.done()

        a.reachable = True
        async with asyncio.timeout(10):
            await asyncio.gather(first, second)
        assert saved(cluster, "r") == 2

    run_scenario(scenario)


def test_stopping_node_saves_pending_checkpoints() -> None:
    """Even if no other node can take over."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a, handlers = counting(cluster, "a", checkpoint_interval_s=3600)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        await handlers.holds["r"].checkpoint(1)
        handlers.parting = 2

        await a.agent.close()
        assert saved(cluster, "r") == 2

    run_scenario(scenario)


def test_an_invalid_checkpoint_is_refused_before_anything_is_saved() -> None:
    """The error names the problem."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a")
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))
        hold = handlers.holds["r"]

        with pytest.raises(InvalidResource, match="4097 bytes, more than 4096"):
            hold.note_checkpoint(bytes(CHECKPOINT_BYTES_MAX - 2))
        with pytest.raises(InvalidResource, match="JSON values or bytes"):
            await hold.checkpoint(object())
        assert hold.last_checkpoint is None
        assert saves(cluster) == []

    run_scenario(scenario)


@pytest.mark.costly
def test_large_checkpoints_are_split_to_fit_the_command_size_limit() -> None:
    """Both while the handlers run and with their releases."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", close_concurrency=300, checkpoint_interval_s=3600)
        names = numbered(300)
        cluster.add(*names)
        await until(lambda: cluster.is_open(*names))

        large = "x" * (CHECKPOINT_BYTES_MAX - 3)
        await asyncio.gather(*(handlers.holds[name].checkpoint(large) for name in names))
        assert all(saved(cluster, name) == large for name in names)

        handlers.parting = large
        cluster.remove(*names)
        await until(lambda: not cluster.state.records)

    run_scenario(scenario)


@pytest.mark.plants_bug
def test_failed_proposal_does_not_block_later_checkpoints(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Saving stops only on an error that stops the node."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=0.01)
        cluster.add("r")
        await until(lambda: cluster.is_open("r"))

        cluster.reject = refusing(SaveCheckpoints)
        with pytest.raises(Fenced):
            await handlers.holds["r"].checkpoint(1)
        cluster.reject = lambda command: False
        await handlers.holds["r"].checkpoint(2)

        assert saved(cluster, "r") == 2

    run_scenario(scenario)
    assert "SaveCheckpoints cannot be proposed; please report it: says the test" in caplog.text


def test_quiet_resources_share_one_batch_per_interval() -> None:
    """No checkpoint stays unsaved for longer than the interval, and an awaited one doesn't wait for the batch."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=1.0)
        ids = [f"r{number}" for number in range(90)]
        cluster.add("awaited", *ids)
        await until(lambda: cluster.is_open("awaited", *ids))

        for number, id in enumerate(ids):
            handlers.holds[id].note_checkpoint(1)
            await asyncio.sleep(0.05)
            assert number < 20 or saved(cluster, ids[number - 20]) == 1

        assert len(saves(cluster)) == 5
        async with asyncio.timeout(0.1):
            await handlers.holds["awaited"].checkpoint(1)

    run_scenario(scenario)


def test_busy_resources_do_not_keep_the_others_from_saving() -> None:
    """One command has no room for all, and each resource notes a new checkpoint during every commit."""

    async def scenario() -> None:
        cluster = AgentCluster()
        _, handlers = counting(cluster, "a", checkpoint_interval_s=0)
        cluster.add(*(ids := [f"r{number}" for number in range(150)]))
        await until(lambda: all(map(cluster.is_open, ids)))

        def note_all() -> None:
            for hold in handlers.holds.values():
                hold.note_checkpoint("x" * (CHECKPOINT_BYTES_MAX - 10))

        cluster.reject = lambda command: isinstance(command, SaveCheckpoints) and bool(note_all())
        note_all()
        await until(lambda: len(saves(cluster)) >= 8)

        assert len(saves(cluster)[0].saves) < len(ids)
        assert [id for id in ids if saved(cluster, id) is None] == []

    run_scenario(scenario)
