"""`Outbox`: no message is sent before the data it depends on is synced."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from pathlib import Path

import pytest

from pydrm.engine.disk.journal import Journal, open_journal
from pydrm.engine.links.frames import Append, Forward, Frame, NextIndex, Vote
from pydrm.engine.outbox import Outbox, durable_part
from tests.engine.loops import on_a_loop
from tests.engine.memory_disk import MemoryDisk

DATA = Path("/data")


class SlowDisk(Executor):
    """Writes when the test says so; one at a time, as a pool of one thread would."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[..., None], tuple[object, ...], Future[None]]] = []

    def submit(self, call: Callable[..., None], /, *arguments: object) -> Future[None]:
        future: Future[None] = Future()
        self.waiting.append((call, arguments, future))
        return future

    async def catches_up(self) -> None:
        """Complete the write in progress."""
        call, arguments, future = self.waiting.pop(0)
        try:
            future.set_result(call(*arguments))
        except Exception as error:  # noqa: BLE001 (as a pool does)
            future.set_exception(error)
        for _ in range(5):
            await asyncio.sleep(0)


class Scenario:
    """
    An outbox, its journal and its disk.

    Attributes:
        left: Sent messages, each with the number of entries on disk at that moment.
        forwarded: Commands forwarded to the leader.
    """

    def __init__(self) -> None:
        self.memory = MemoryDisk()
        self.journal = self._opened()
        self.disk = SlowDisk()
        self.left: list[tuple[str, int, int]] = []
        self.forwarded: list[bytes] = []
        self.failures: list[Exception] = []
        self.syncs = 0
        self.outbox = Outbox(
            self.journal,
            self.disk,
            send=self._send,
            synced=self._synced,
            failed=self.failures.append,
            now=lambda: 0.0,
        )

    @property
    def on_disk(self) -> int:
        return len(self._opened())

    def _opened(self) -> Journal:
        return open_journal(DATA, self.memory, begun=False, base=None)

    def record(self) -> None:
        self.journal.add(b"entry", len(self.journal) + 1, 1)

    def write(self) -> None:
        """Put the journal on disk at once."""
        self.journal.write(self.journal.take_batch())
        self.journal.written()

    def put(self, *numbers: int) -> None:
        """Messages that are told apart by their number."""
        self.outbox.put([("b", Vote(number)) for number in numbers])

    def _send(self, peer: str, frame: Frame) -> None:
        if isinstance(frame, Forward):
            self.forwarded.append(frame.command)
            return
        assert isinstance(frame, Vote)
        self.left.append((peer, frame.term, self.on_disk))

    def _synced(self, took_s: float) -> None:
        self.syncs += 1


@on_a_loop
async def test_message_without_unsynced_changes_is_sent_immediately():
    """There is nothing to wait for."""
    scenario = Scenario()

    scenario.put(1, 2)

    assert scenario.left == [("b", 1, 0), ("b", 2, 0)]
    assert (scenario.disk.waiting, scenario.syncs) == ([], 0)


@on_a_loop
async def test_message_waits_for_earlier_changes_to_sync():
    """It may say "I have this entry" or "you have my vote"."""
    scenario = Scenario()
    scenario.record()

    scenario.put(1)
    before = list(scenario.left)
    await scenario.disk.catches_up()

    assert before == []
    assert scenario.left == [("b", 1, 1)]
    assert scenario.syncs == 1


@on_a_loop
async def test_a_command_for_the_leader_does_not_wait_for_the_disk():
    """It says nothing of this node's log, and may be the renewal of its lease."""
    scenario = Scenario()
    scenario.record()

    scenario.outbox.put([("a", Forward(b"renewal"))])

    assert scenario.forwarded == [b"renewal"]
    assert scenario.on_disk == 0


def test_durable_part_is_sent_without_waiting():
    """A leader's entries count only once acknowledged, and a follower may acknowledge entries it had synced earlier."""
    scenario = Scenario()
    append = Append(term=1, commit_index=0, previous_index=1, previous_term=1, entries=())

    scenario.journal.setCurrentTerm(1, "b")
    in_a_new_term = durable_part(append, scenario.journal)
    scenario.write()
    scenario.record()
    scenario.write()
    scenario.record()

    assert in_a_new_term is None
    assert durable_part(append, scenario.journal) is append
    assert durable_part(NextIndex(1, 3, False, True), scenario.journal) == NextIndex(1, 2, False, True)
    assert durable_part(Vote(1), scenario.journal) is None


def test_truncated_log_is_durable_up_to_the_truncation_point():
    """Also if it is as long as before, and while the former entries are still being written."""
    scenario = Scenario()
    for _ in range(3):
        scenario.record()
    scenario.write()
    in_progress = scenario.journal.take_batch()

    scenario.journal.deleteEntriesFrom(1)
    scenario.record()
    scenario.record()
    before = scenario.journal.on_disk
    scenario.journal.write(in_progress)
    scenario.journal.written()
    meanwhile = scenario.journal.on_disk
    scenario.write()

    assert (before, meanwhile, scenario.journal.on_disk) == (1, 1, 3)


@on_a_loop
async def test_messages_queued_during_a_sync_are_sent_after_the_next_one():
    """This is the group commit: one sync for all of them."""
    scenario = Scenario()
    scenario.record()
    scenario.put(1)
    for number in (2, 3, 4):
        scenario.record()
        scenario.put(number)

    in_progress = len(scenario.disk.waiting)
    await scenario.disk.catches_up()
    after_first = list(scenario.left)
    await scenario.disk.catches_up()

    assert in_progress == 1
    assert after_first == [("b", 1, 1)]
    assert scenario.left == [("b", 1, 1), ("b", 2, 4), ("b", 3, 4), ("b", 4, 4)]
    assert (scenario.disk.waiting, scenario.syncs) == ([], 2)


@on_a_loop
async def test_a_message_does_not_overtake_one_that_waits():
    """PySyncObj relies on message order, even for messages without unsynced changes."""
    scenario = Scenario()
    scenario.record()
    scenario.put(1)

    scenario.put(2)
    before = list(scenario.left)
    await scenario.disk.catches_up()

    assert before == []
    assert scenario.left == [("b", 1, 1), ("b", 2, 1)]


@on_a_loop
async def test_changes_without_messages_are_written_too():
    """A single node has no messages to send, but needs its log on disk."""
    scenario = Scenario()
    scenario.record()
    scenario.put()
    scenario.record()

    await scenario.disk.catches_up()
    await scenario.disk.catches_up()

    assert (scenario.on_disk, scenario.syncs, scenario.left) == (2, 2, [])


@on_a_loop
async def test_reports_whether_a_sync_is_in_progress():
    """On a single node, the next tick waits for the sync."""
    scenario = Scenario()
    before = scenario.outbox.syncing
    scenario.record()
    scenario.put(1)
    during = scenario.outbox.syncing

    await scenario.disk.catches_up()

    assert (before, during, scenario.outbox.syncing) == (False, True, False)


@on_a_loop
async def test_nothing_is_sent_or_written_after_a_failure():
    """It is unknown what a failed sync has left on the disk. The failure is reported once."""
    scenario = Scenario()
    scenario.memory.fails_after = 10
    scenario.record()
    scenario.put(1)
    scenario.record()
    scenario.put(2)

    await scenario.disk.catches_up()
    scenario.memory.fails_after = None
    scenario.put(3)
    scenario.record()
    scenario.put(4)

    assert [str(failure) for failure in scenario.failures] == ["[Errno 28] No space left on device"]
    assert (scenario.left, scenario.disk.waiting, scenario.syncs) == ([], [], 0)


@on_a_loop
@pytest.mark.parametrize("step", ["take_batch", "write"])
async def test_any_write_error_is_a_failure(step: str, monkeypatch: pytest.MonkeyPatch):
    """This includes errors that are not from the disk. The batch is lost, so dependent messages must not be sent."""
    scenario = Scenario()

    def run_out(*arguments: object) -> None:
        raise MemoryError

    monkeypatch.setattr(scenario.journal, step, run_out)
    scenario.record()
    scenario.put(1)
    if scenario.disk.waiting:
        await scenario.disk.catches_up()
    monkeypatch.undo()
    scenario.record()
    scenario.put(2)

    assert [type(failure) for failure in scenario.failures] == [MemoryError]
    assert (scenario.left, scenario.disk.waiting, scenario.syncs) == ([], [], 0)


@on_a_loop
async def test_nothing_is_sent_after_close():
    """A write in progress completes without effect."""
    scenario = Scenario()
    scenario.record()
    scenario.put(1)

    scenario.outbox.close()
    scenario.put(2)
    await scenario.disk.catches_up()

    assert (scenario.left, scenario.disk.waiting, scenario.syncs) == ([], [], 0)
