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
import fcntl
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from hashlib import blake2b
from pathlib import Path

from pydrm.engine.disk.disk import LockedDirectory
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.errors import ConfigurationError, Unavailable
from pydrm.system.forks import keep_from_children
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.web.workers")

_LOOK_AGAIN_S = 0.2

_USERS = "users"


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


class SharedTempDir:
    """
    The processes that name the same *name* share it. The first one finds it empty, whatever a crash has left there.

    Raises:
        ConfigurationError: The directory belongs to another user, or cannot be made.
    """

    def __init__(self, name: str) -> None:
        self.path = Path(tempfile.gettempdir()) / f"pydrm-{os.geteuid()}-{name}"
        try:
            self._users = self._join()
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be used: {error.strerror}", field="data_dir") from error

    def _join(self) -> int:
        while True:
            self.path.mkdir(mode=0o700, exist_ok=True)
            found = self.path.lstat()
            # Others may write to the directory for temporary files, too.
            if found.st_uid != os.geteuid() or not self.path.is_dir() or self.path.is_symlink():
                raise ConfigurationError(f"{self.path} belongs to another user", field="data_dir")
            try:
                users = os.open(self.path / _USERS, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            except FileNotFoundError:
                continue
            keep_from_children(users)
            if self._is_alone(users):
                self._clear()
            fcntl.flock(users, fcntl.LOCK_SH)
            # The last of its users may have deleted it meanwhile.
            if os.fstat(users).st_nlink:
                return users
            os.close(users)

    def leave(self) -> None:
        """Delete the directory if nobody else uses it."""
        if self._is_alone(self._users):
            shutil.rmtree(self.path, ignore_errors=True)
        os.close(self._users)

    def _clear(self) -> None:
        for path in self.path.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path.name != _USERS:
                path.unlink()

    @staticmethod
    def _is_alone(users: int) -> bool:
        try:
            fcntl.flock(users, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True
