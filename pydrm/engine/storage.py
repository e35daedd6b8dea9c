"""
Opens a node's data directory and writes its log, snapshots and identity.

Log I/O runs on one thread and snapshot I/O on another. Everything else runs on the engine's loop.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from pydrm.core.state.state import State
from pydrm.engine.config import EngineConfig
from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.disk.restore import restore_newest
from pydrm.engine.disk.segment_format import JournalDamaged
from pydrm.engine.disk.slow_disk import SlowDisk
from pydrm.engine.disk.snapshots import SnapshotHeader
from pydrm.engine.links.frames import Frame
from pydrm.engine.outbox import Outbox
from pydrm.engine.runtime.host import Host
from pydrm.engine.snapshots.snapshotter import Snapshotter
from pydrm.errors import DiskFailed, DrmError
from pydrm.monitoring.instruments import Histogram
from pydrm.system.bugs import record_bug
from pydrm.system.debuggers import hide_from_debugger

# An idle node writes little, so it may take a minute until its journal needs another block of the disk.
_SPACE_CHECK_S = 1.0


class Storage:
    """
    Runs on the engine's loop.

    Attributes:
        outbox: Sends messages once the log is on disk. Set by `open`.
        snapshotter: Set by `open`.
        syncs: The durations of log syncs, in seconds.
    """

    outbox: Outbox
    snapshotter: Snapshotter

    def __init__(self, config: EngineConfig, host: Host) -> None:
        """
        Lock the data directory.

        Raises:
            ConfigurationError: It is in use, damaged, or belongs to another node.
            DiskFailed: It cannot be read or written.
        """
        self._path = config.data_dir
        self._host = host
        self._is_open = False
        self.syncs = Histogram()
        self.directory = DataDirectory(config.data_dir, config.cluster, config.node, disk=host.disk, new_id=host.new_id)
        self._thread = ThreadPoolExecutor(
            1, thread_name_prefix=f"pydrm-{config.node}-disk", initializer=hide_from_debugger
        )

    async def open(
        self,
        state: State,
        *,
        send: Callable[[str, Frame], None],
        synced: Callable[[], None],
        arrived: Callable[[SnapshotHeader, State], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        """
        Restore *state* from the newest good snapshot, and read the log after it.

        Args:
            send: As with `Outbox`.
            synced: Called whenever a batch is on disk.
            arrived: As with `Snapshotter`.
            failed: Called when the node must stop: a write failed, or a snapshot needs a newer version of pydrm.

        Raises:
            ConfigurationError: The data directory is damaged.
            DiskFailed: It cannot be read or written.
        """
        base = await restore_newest(self.directory, state)
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, self.directory.open_journal, base)
        except JournalDamaged as error:
            if not self.directory.identity.host:
                raise
            raise self.discard(error.damage) from error
        now, slow_disk = self._host.clock.now, SlowDisk(self._path, state)
        self._failed = failed
        self._check_space_at = now()

        def recorded(took_s: float) -> None:
            self.syncs.record(took_s)
            slow_disk.record(took_s, now())
            synced()

        self._slow_disk = slow_disk
        self.outbox = Outbox(
            self.directory.journal,
            self._thread,
            send=send,
            synced=recorded,
            failed=lambda error: failed(self.failure(error)),
            now=now,
        )
        self.snapshotter = Snapshotter(
            self.directory.snapshots,
            self.directory.journal,
            self._thread,
            send=lambda peer, frame: self.outbox.put([(peer, frame)]),
            log_bytes_min=self._host.disk.log_bytes,
            tail_bytes=self._host.disk.tail_bytes,
            arrived=arrived,
            outdated=failed,
            now=now,
        )
        self._is_open = True

    def problem(self, now: float) -> str:
        """Return the current slow-disk warning, or ""."""
        return self._slow_disk.problem(now)

    @property
    def fast_s(self) -> float:
        """The longest acceptable sync, in seconds."""
        return self._slow_disk.fast_s

    def look(self, now: float) -> None:
        """Check for a stuck write or a full disk. Call it on every tick."""
        if self.outbox.syncing:
            self._slow_disk.look(now - self.outbox.began_at, now)
        elif now >= self._check_space_at and self._path is not None:
            self._check_space_at = now + _SPACE_CHECK_S
            checked = asyncio.get_running_loop().run_in_executor(self._thread, self.directory.check_room)
            checked.add_done_callback(self._space_checked)

    def _space_checked(self, checked: asyncio.Future[None]) -> None:
        try:
            checked.result()
        except OSError as error:
            self._failed(self.failure(error))

    def failure(self, error: Exception) -> DiskFailed:
        """Wrap *error* in the exception that stops the node."""
        if isinstance(error, OSError):
            failure = DiskFailed(f"writing to {self._path} failed: {error}. This node stops; check its disk")
        else:
            failure = DiskFailed(f"writing to {self._path} failed: {error!r}. This node stops")
            record_bug(error)
        failure.__cause__ = error
        return failure

    def discard(self, why: str) -> DrmError:
        """Make the next start of this identical replica a fresh one, and return the exception that stops it."""
        self.directory.mark_obsolete(why)
        return DrmError(f"{why}. Restart this replica; it will join as a new one")

    def silence(self) -> None:
        """Stop sending messages. Idempotent."""
        if self._is_open:
            self.outbox.close()

    def stop(self) -> None:
        """Stop sending messages, and stop taking and receiving snapshots. Idempotent."""
        self.silence()
        if self._is_open:
            self.snapshotter.close()

    async def close(self) -> None:
        """Wait for pending writes and release the lock. Call it after `stop`. Idempotent."""
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(None, self._thread.shutdown)
        if self._is_open:
            await loop.run_in_executor(None, self.snapshotter.shut)
        self.directory.close()
