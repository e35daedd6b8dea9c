"""
`Journal` in random runs: synced data survives a crash and matches the snapshot, and corruption is detected.

The journal is compared with a simple model.
"""

from pathlib import Path
from typing import Any

import attrs
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from pydrm.engine.disk.entries import ENTRY_BYTES
from pydrm.engine.disk.journal import Entry, Journal
from pydrm.engine.disk.replay import read_journal
from pydrm.errors import ConfigurationError
from tests.engine.journals import DATA, NO_OP, contents, opened, segment, segments
from tests.engine.memory_disk import MemoryDisk

pytestmark = [pytest.mark.pure, pytest.mark.slow]

ADD, CUT, TERM, COMMIT, SYNC = "add", "cut", "term", "commit", "sync"
SNAPSHOT, INSTALL, FREE, REOPEN, CRASH = "snapshot", "install", "free", "reopen", "crash"

share = st.floats(0, 1)
steps = st.lists(
    st.one_of(
        st.tuples(st.just(ADD), st.binary(max_size=40)),
        st.tuples(st.just(ADD), st.binary(max_size=40)),
        st.tuples(st.just(CUT), st.integers(1, 4)),
        st.tuples(st.just(TERM), st.sampled_from(["", "a", "b"])),
        st.tuples(st.just(COMMIT), share),
        st.tuples(st.just(SYNC), st.none()),
        st.tuples(st.just(SYNC), st.none()),
        st.tuples(st.just(SNAPSHOT), share),
        st.tuples(st.just(INSTALL), st.integers(1, 4)),
        st.tuples(st.just(FREE), st.none()),
        st.tuples(st.just(REOPEN), st.none()),
        st.tuples(st.just(CRASH), st.integers(0, 300)),
    ),
    min_size=15,
    max_size=80,
)


@attrs.frozen
class StateSnapshot:
    """What a journal should hold; *log* begins with its base, as soon as there is a first entry."""

    log: tuple[Entry, ...] = ()
    term: int = 0
    voted_for: str | None = None
    committed: int = 1

    @property
    def last(self) -> int:
        return self.log[-1][1] if self.log else 0

    def at(self, index: int) -> Entry | None:
        return next((entry for entry in self.log if entry[1] == index), None)

    def based_on(self, base: tuple[int, int] | None) -> StateSnapshot:
        """Return the log that is left beside the snapshot of entry *base*."""
        if base is None:
            return self
        index, term = base
        had = self.at(index)
        after = tuple(entry for entry in self.log if entry[1] > index) if had and had[2] == term else ()
        voted_for = self.voted_for if self.term >= term else None
        committed = max(self.committed, index) if after else index
        return StateSnapshot(((NO_OP, *base), *after), max(self.term, term), voted_for, committed)


class Run:
    """
    One random run.

    Attributes:
        now: The current contents, including unsynced changes.
        synced: The contents as of each synced batch, by batch number.
        newest: (index, term) of the newest snapshot.
        removed: Segments that may reappear after a power loss, because their directory has not been synced since.
    """

    def __init__(self, segment_bytes: int) -> None:
        self.disk = MemoryDisk(segment_bytes=segment_bytes)
        self.journal = opened(self.disk)
        self.now = StateSnapshot()
        self.synced = {0: self.now}
        self.newest: tuple[int, int] | None = None
        self.removed: list[tuple[Path, bytes]] = []

    def live(self, steps: list[tuple[str, Any]]) -> None:
        for step, value in steps:
            getattr(self, step)(value)
            self.check(self.journal, self.now)

    def check(self, journal: Journal, picture: StateSnapshot) -> None:
        assert contents(journal) == (list(picture.log), picture.term, picture.voted_for)
        assert journal.getRaftCommitIndex() == picture.committed
        assert journal.base == (picture.log[0][1:] if picture.log else (0, 0))
        assert journal.bytes == sum(ENTRY_BYTES + len(command) for command, _, _ in picture.log[1:])

    def add(self, command: bytes) -> None:
        entry = (command, self.now.last + 1, self.now.term)
        self.now = attrs.evolve(self.now, log=(*self.now.log, entry))
        self.journal.add(*entry)

    def cut(self, count: int) -> None:
        left = len(self.now.log) - count
        if left < 1 or self.now.log[left - 1][1] < self.now.committed:
            return
        self.now = attrs.evolve(self.now, log=self.now.log[:left])
        self.journal.deleteEntriesFrom(left)

    def term(self, voted_for: str) -> None:
        self.now = attrs.evolve(self.now, term=self.now.term + 1, voted_for=voted_for or None)
        self.journal.setCurrentTerm(self.now.term, self.now.voted_for)

    def commit(self, share: float) -> None:
        if self.now.log:
            index = self.now.committed + round(share * (self.now.last - self.now.committed))
            self.now = attrs.evolve(self.now, committed=index)
            self.journal.setRaftCommitIndex(index)

    def sync(self, _: None) -> None:
        if self.journal.dirty:
            batch = self.journal.take_batch()
            self.journal.write(batch)
            self.synced[len(self.synced)] = self.now
            if batch.begins is not None:
                self.removed.clear()

    def snapshot(self, share: float) -> None:
        """Snapshot a committed entry, which may not be synced on this disk, and compact the log."""
        if not self.now.log:
            return
        first = self.now.log[0][1]
        entry = self.now.at(first + round(share * (self.now.committed - first)))
        assert entry is not None
        self.newest = entry[1:]
        self.now = self.now.based_on(self.newest)
        self.journal.compact(entry[1])

    def install(self, step: int) -> None:
        """Install a leader's snapshot. No other node has this log's entries from that index on."""
        self.newest = (self.now.committed + step, self.now.term + 1)
        self.now = StateSnapshot(((NO_OP, *self.newest),), self.newest[1], None, self.newest[0])
        self.journal.reset(*self.newest)

    def free(self, _: None) -> None:
        if self.newest is not None:
            before = dict(self.disk.files)
            self.journal.free(self.newest[0])
            self.removed += [(path, before[path]) for path in sorted(before) if path not in self.disk.files]

    def reopen(self, _: None) -> None:
        """Open the journal again after a crash: entries that were not synced are gone."""
        self.removed.clear()
        self.now = self.synced[len(self.synced) - 1].based_on(self.newest)
        self.journal = opened(self.disk, self.newest, begun=True)

    def crash(self, room: int) -> None:
        """
        Simulate a power loss. The given number of bytes of the current batch, and of its new segment, reach the disk,
        and the most recently removed segments may reappear.
        """
        if self.journal.dirty:
            self.disk.fails_after = room
            try:
                self.sync(None)
            except OSError:
                assert self.disk.fails_after == 0
            self.disk.fails_after = None
        self.disk.files.update(self.removed[len(self.removed) - room % (len(self.removed) + 1) :])
        self.reopen(None)


@settings(derandomize=True, deadline=None, max_examples=300)
@given(steps=steps, segment_bytes=st.sampled_from([1, 150, 400, 10**6]))
def test_synced_data_survives_any_run_and_matches_the_newest_snapshot(steps: list[tuple[str, Any]], segment_bytes: int):
    """Nothing else survives, whatever was torn, truncated, compacted, replaced or deleted."""
    run = Run(segment_bytes)

    run.live(steps)
    run.reopen(None)

    run.check(run.journal, run.now)


def flipped(data: bytes, share: float) -> tuple[bytes, int]:
    """*data* with one bit of one byte changed, and which byte that is."""
    bit = round(share * (8 * len(data) - 1))
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed), bit // 8


@settings(derandomize=True, deadline=None, max_examples=300)
@given(steps=steps, which=share, where=share)
def test_changed_byte_is_detected_or_truncated_with_the_last_batch(
    steps: list[tuple[str, Any]], which: float, where: float
):
    """Covers every segment, including headers. A change in the last batch is indistinguishable from a torn write."""
    run = Run(100)
    run.live(steps)
    run.sync(None)
    _, read = read_journal(DATA, run.disk)
    changed = read[round(which * (len(read) - 1))]
    run.disk.files[changed.path], offset = flipped(run.disk.files[changed.path], where)
    torn = changed is read[-1] and offset >= changed.last_batch_at

    if torn:
        del run.synced[len(run.synced) - 1]
        run.reopen(None)
        run.check(run.journal, run.now)
    else:
        with pytest.raises(ConfigurationError, match=str(changed.path)):
            run.reopen(None)


@settings(derandomize=True, deadline=None, max_examples=300)
@given(steps=steps, which=share)
def test_missing_segment_is_detected_unless_the_snapshot_covers_it(steps: list[tuple[str, Any]], which: float):
    """A covered segment might have been removed by compaction anyway."""
    run = Run(1)
    run.live([(ADD, b"one"), (SYNC, None), (ADD, b"two"), (SYNC, None), *steps, (ADD, b"last"), (SYNC, None)])
    numbers = segments(run.disk)
    assume(len(numbers) > 1)
    missing = round(which * (len(numbers) - 2))
    del run.disk.files[segment(numbers[missing])]

    rejection = None
    try:
        run.reopen(None)
    except ConfigurationError as error:
        rejection = str(error)

    if rejection is None:
        assert missing == 0
        run.check(run.journal, run.now)
    else:
        assert str(segment(numbers[missing + 1])) in rejection
