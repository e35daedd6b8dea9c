"""
`UpgradeFile`: keeps in the data directory how long all nodes have been able to apply a newer protocol.

A restarted node counts on from there; see `agent.leader.upgrade`. Older versions of pydrm pass the file over.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pydrm.agent.leader.upgrade import Counted, UpgradeWait
from pydrm.core.codec import CodecError, decode_json, encode_json
from pydrm.engine import Host
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.node")

_NAME = "upgrade.json"

_LOOK_AGAIN_S = 2.0
# Each write waits for the disk, which the journal needs too. A node that dies loses this much of its count.
_SAVE_AGAIN_S = 60.0


class UpgradeFile:
    def __init__(self, data_dir: Path | None, host: Host, wait: UpgradeWait) -> None:
        """*data_dir* is None for a node that keeps everything in memory. Then nothing is read or written."""
        self._path = data_dir / _NAME if data_dir is not None else None
        self._disk = host.disk
        self._clock: Clock = host.clock
        self._wait = wait
        # Not the app's own threads, which may all be busy.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="pydrm-upgrade")

    async def read(self) -> None:
        """Have the node count on from what the file has. Call it before the engine starts."""
        if self._path is None:
            return
        try:
            found = await asyncio.get_running_loop().run_in_executor(self._thread, self._disk.read, self._path)
            if found is not None:
                self._wait.counted = decode_json(found, Counted)
        except (OSError, CodecError) as error:
            # Not worth stopping for. If the disk is broken, the engine finds out.
            _log.warning(
                "%s cannot be read (%s): the day before the upgrade is final begins anew",
                self._path,
                error,
                extra=event("upgrade.unreadable"),
            )

    async def keep(self) -> None:
        """Write the file while an upgrade waits, until this is cancelled. The engine must have the directory locked."""
        if self._path is None:
            return
        kept, saved_at = self._wait.counted, self._clock.now()
        while True:
            await self._clock.sleep(_LOOK_AGAIN_S)
            counted, now = self._wait.counted, self._clock.now()
            # After each join, too: the next process must know that this one has seen it.
            is_old = now - saved_at >= _SAVE_AGAIN_S or counted.next_incarnation != kept.next_incarnation
            if not self._wait.waits_for or counted == kept or not is_old:
                continue
            kept, saved_at = counted, now
            try:
                await asyncio.get_running_loop().run_in_executor(
                    self._thread, self._disk.replace, self._path, encode_json(counted)
                )
            except OSError as error:
                _log.warning("%s cannot be written: %s", self._path, error, extra=event("upgrade.unwritable"))
