"""
`Workers`: one node for all workers of a web server.

    Rule 1.  The worker that has the lock is the node. The system frees the lock when that process ends in any way.
    Rule 2.  The other workers are clients of that one, over a socket beside the lock.
    Rule 3.  They try again and again to get the lock. So one of them is the node soon after the last one is gone.
    Rule 4.  This is for processes that a web server has started as its workers. Any other second process on a data
             directory is a mistake, and is refused.

A cluster of one without a data directory gets a temporary one, for as long as a worker lives. Otherwise a worker that
takes over would not know the resources.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable
from hashlib import blake2b
from pathlib import Path

from pydrm.engine.disk.disk import LockedDirectory
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.errors import ConfigurationError, Unavailable
from pydrm.manager.web.shared_temp_dir import SharedTempDir
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.web.workers")

_LOOK_AGAIN_S = 0.2


def is_web_worker() -> bool:
    """Return whether a web server has started this process as one of its workers."""
    # Without a handler there is no server, but a test that runs an app, perhaps in one of several processes.
    has_server = callable(signal.getsignal(signal.SIGTERM))
    return has_server and (multiprocessing.parent_process() is not None or "gunicorn.arbiter" in sys.modules)


class Workers:
    """
    This worker's part.

    Attributes:
        data_dir: The data directory of the node.
        socket: Where the node listens for the other workers.
        is_node: Whether this worker is the node.
        is_over: Whether this worker has left. It will not be the node again.
    """

    def __init__(self, cluster: str, node: str, data_dir: Path | None) -> None:
        """
        Raises:
            ConfigurationError: There is no directory in which the workers can meet.
        """
        self._lent: SharedTempDir | None = None
        if data_dir is None:
            # All workers of a server have the same parent.
            name = blake2b(f"{os.getppid()} {cluster} {node}".encode(), digest_size=8).hexdigest()
            self._lent = SharedTempDir(name)
            data_dir = self._lent.path / "data"
        self.data_dir = data_dir
        self.is_node = False
        self.is_over = False
        # By name: another node on the same data directory is a mistake.
        self._place = data_dir.absolute() / f"web-{node}"
        self.socket = self._place / "node.sock"
        self._lock: LockedDirectory | None = None
        self._node = node

    async def until_turn(self, prepare: Callable[[], None]) -> None:
        """
        Return when this worker is the node: at once if no other worker is.

        Args:
            prepare: Called in a thread if this worker has to wait, so that it takes over without delay.

        Raises:
            ConfigurationError: The data directory cannot be written.
            Unavailable: This worker has left.
        """
        told = False
        while not self.is_over:
            try:
                self._lock = LocalDisk().lock(self._place)
            except ConfigurationError:
                if not told:
                    told = True
                    _log.info(
                        "another worker of this web server is node %s, and this one asks it: callbacks run only there",
                        self._node,
                        extra=event("web_worker.waits", node=self._node),
                    )
                    await asyncio.to_thread(prepare)
                await asyncio.sleep(_LOOK_AGAIN_S)
            except OSError as error:
                raise ConfigurationError(f"{self._place} cannot be used: {error.strerror}", field="data_dir") from error
            else:
                self.is_node = True
                return
        raise Unavailable("this worker was stopped before it was a node")

    def leave(self) -> None:
        """Let another worker be the node. Call it when nothing of the node runs here any more. Idempotent."""
        self.is_over = True
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()

    def close(self) -> None:
        """Leave, and delete what no worker needs any more."""
        self.leave()
        if self._lent is not None:
            self._lent.leave()
