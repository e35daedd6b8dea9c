"""
Delays outgoing messages until the data they depend on is on disk.

Acknowledgements and votes must be durable, so they wait for an fdatasync that covers all earlier journal changes. While
one sync runs, the next batch accumulates (group commit). Delayed messages are sent in their original order.

Messages that do not depend on unsynced data are sent immediately:

- Commands forwarded to the leader. A node with a slow disk can thus renew its lease, as long as other voters have fast
  disks.
- A leader's TimeoutNow.
- A leader's entries. `acknowledgements` counts them only once they are on enough disks.

During a long sync, a follower acknowledges the entries that are already on disk, so that the leader knows it is alive.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Append, Forward, Frame, NextIndex, TimeoutNow

Message = tuple[str, Frame]  # (peer, frame)


_LONG_S = 0.1


def durable_part(frame: Frame, journal: Journal) -> Frame | None:
    """Return *frame*, or the part of it that is backed by the disk, or None if it has to wait."""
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
    Runs on the engine's loop. Writes run on *disk*, one batch at a time.

    Attributes:
        syncing: Whether a batch is being written.
        began_at: When the last write started.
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
            synced: Called after each sync, with its duration in seconds.
            failed: Called on the first error of any type. Nothing is written or sent afterwards, because the state of
                the disk is unknown after a failed sync.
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
        """Send *messages* once all current journal changes are on disk, or immediately if they need not wait."""
        if self._closed:
            return
        takes_long = self.syncing and self._now() - self.began_at > _LONG_S
        for peer, frame in messages:
            early = durable_part(frame, self._journal)
            if early is not frame:
                self._waiting.append((peer, frame))
            if early is frame or (early is not None and takes_long):
                self._send(peer, early)
        if not self.syncing:
            self._flush()

    def call_when_on_disk(self, call: Callable[[], None]) -> None:
        """Call *call* once all current journal changes are on disk."""
        self._calls.append(call)
        self.put([])

    def close(self) -> None:
        """Stop sending messages."""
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
            # The batch was never acknowledged. Retrieve the exception so that asyncio does not log it.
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
