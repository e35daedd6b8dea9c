"""
`Outbox`: sends a message only after everything that it depends on is on disk.

A message may mean "I have this entry" or "you have my vote". So it waits for one fdatasync that covers everything in
the journal from before it was made. While one sync runs, the next batch gathers: this is known as group commit.
Messages that wait leave in the order in which they were made.

What depends on nothing that is not on disk leaves at once:

- Commands for the leader. So a node with a slow disk renews its lease in time, as long as other voters have quick ones.
- A leader's order to another voter to stand for election.
- A leader's entries. `acknowledgements` has them counted only once they are on enough disks.

While a sync takes long, a follower already acknowledges what was on its disk before. So its leader knows that it lives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Append, Forward, Frame, NextIndex, TimeoutNow

Message = tuple[str, Frame]  # (peer, frame)


_LONG_S = 0.1


def true_already(frame: Frame, journal: Journal) -> Frame | None:
    """Return the part of *frame* that is true with what is on disk now: all of it, less, or None."""
    match frame:
        case Forward() | TimeoutNow():
            return frame
        case Append() if journal.term_is_on_disk:
            return frame
        case NextIndex(success=True, reset=False) if journal.term_is_on_disk:
            on_disk = journal.on_disk + 1
            return frame if frame.next_index <= on_disk else NextIndex(frame.term, on_disk, reset=False, success=True)
    return None


class Outbox:
    """
    Belongs to the engine's loop. Only the writing runs on *disk*, one batch at a time.

    Attributes:
        syncing: Whether a batch is being written.
        began_at: When the last batch was begun.
    """

    def __init__(
        self,
        journal: Journal,
        disk: Executor,
        *,
        send: Callable[[str, Frame], None],
        synced: Callable[[float], None],
        failed: Callable[[Exception], None],
        now: Callable[[], float],
    ) -> None:
        """
        Args:
            synced: Called whenever a batch is on disk, with the seconds that it took.
            failed: Called at the first error, whatever its type. After it nothing is written or sent any more, because
                nobody knows how much a failed sync has left on the disk.
        """
        self._journal = journal
        self._disk = disk
        self._send = send
        self._synced = synced
        self._failed = failed
        self._now = now
        self._waiting: list[Message] = []
        self._calls: list[Callable[[], None]] = []
        self._closed = False
        self.syncing = False
        self.began_at = 0.0

    def put(self, messages: list[Message]) -> None:
        """Send *messages* as soon as the journal, as it is now, is on disk; those that need not wait for it at once."""
        if self._closed:
            return
        takes_long = self.syncing and self._now() - self.began_at > _LONG_S
        for peer, frame in messages:
            early = true_already(frame, self._journal)
            if early is not frame:
                self._waiting.append((peer, frame))
            if early is frame or (early is not None and takes_long):
                self._send(peer, early)
        if not self.syncing:
            self._flush()

    def call_when_on_disk(self, call: Callable[[], None]) -> None:
        """Call *call* as soon as the journal, as it is now, is on disk."""
        self._calls.append(call)
        self.put([])

    def close(self) -> None:
        """Send nothing any more."""
        self._closed = True

    def _flush(self) -> None:
        held, self._waiting = self._waiting, []
        calls, self._calls = self._calls, []
        if not self._journal.dirty:
            self._leave(held, calls)
            return
        self.syncing = True
        self.began_at = self._now()
        try:
            batch = self._journal.take_batch()
            written = asyncio.get_running_loop().run_in_executor(self._disk, self._journal.write, batch)
        except Exception as error:  # noqa: BLE001 (the batch is lost, whatever the error is)
            self._fail(error)
            return
        written.add_done_callback(lambda future: self._written(future, held, calls))

    def _written(self, written: asyncio.Future[None], held: list[Message], calls: list[Callable[[], None]]) -> None:
        self.syncing = False
        if self._closed:
            # Nobody was told that it is on disk. Reading the error keeps asyncio from logging it.
            if not written.cancelled():
                written.exception()
            return
        try:
            written.result()
        except Exception as error:  # noqa: BLE001 (as above)
            self._fail(error)
            return
        self._journal.written()
        took_s = self._now() - self.began_at
        self._leave(held, calls)
        self._synced(took_s)
        if not self.syncing and (self._waiting or self._journal.dirty):
            self._flush()

    def _fail(self, error: Exception) -> None:
        self.syncing = False
        self._closed = True
        self._failed(error)

    def _leave(self, messages: list[Message], calls: list[Callable[[], None]]) -> None:
        for peer, frame in messages:
            self._send(peer, frame)
        for call in calls:
            call()
