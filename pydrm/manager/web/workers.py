"""
Shares one node among all workers of a web server.

    Rule 1.  The worker that holds the lock runs the node. The OS releases the lock however that process exits.
    Rule 2.  The other workers are its clients, through a Unix socket next to the lock.
    Rule 3.  They keep polling the lock, so one of them takes over soon after the node's worker exits.
    Rule 4.  This only applies to processes that a web server started as workers. Any other second process on the same
             data directory is an error.

A single-node cluster without a data directory uses a temporary one for as long as any worker is alive. Otherwise, the
resources would be lost when another worker takes over.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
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
from pydrm.system.threads import to_thread

_log = get_logger("pydrm.web.workers")

_POLL_S = 0.2

_USERS = "users"


def is_web_worker() -> bool:
    """Return whether a web server has started this process as one of its workers."""
    # Without a SIGTERM handler, this isn't a server but a test that runs the app, possibly in a subprocess.
    has_server = callable(signal.getsignal(signal.SIGTERM))
    is_child = multiprocessing.parent_process() is not None or "gunicorn.arbiter" in sys.modules
    return (has_server and is_child) or is_hypercorn_worker()


def is_hypercorn_worker() -> bool:
    """Return whether this is a worker of Hypercorn, which stops its workers with an event instead of a signal."""
    return multiprocessing.parent_process() is not None and "hypercorn.asyncio.run" in sys.modules


class Workers:
    """
    This process's role among the web workers.

    Attributes:
        data_dir: The data directory of the node.
        socket: Where the node listens for the other workers.
        is_node: Whether this worker runs the node.
        is_over: Whether this worker has left and will never run the node again.
    """

    def __init__(self, cluster: str, node: str, data_dir: Path | None) -> None:
        """
        Raises:
            ConfigurationError: The shared directory can't be used.
        """
        self._temp_dir: SharedTempDir | None = None
        if data_dir is None:
            # All workers of a server have the same parent.
            name = blake2b(f"{os.getppid()} {cluster} {node}".encode(), digest_size=8).hexdigest()
            self._temp_dir = SharedTempDir(name)
            data_dir = self._temp_dir.path / "data"
        self.data_dir = data_dir
        self.is_node = False
        self.is_over = False
        # Lock per node name, so that a different node on the same data directory still fails.
        self._place = data_dir.absolute() / f"web-{node}"
        self.socket = self._place / "node.sock"
        self._lock: LockedDirectory | None = None
        self._node = node

    async def until_turn(self, prepare: Callable[[], None]) -> None:
        """
        Wait until this worker may run the node. Return immediately if no other worker runs it.

        Args:
            prepare: Called in a thread if this worker has to wait, so that it can take over without delay.

        Raises:
            ConfigurationError: The data directory cannot be written.
            Unavailable: This worker has left.
        """
        logged = False
        while not self.is_over:
            try:
                self._lock = LocalDisk().lock(self._place)
            except ConfigurationError:
                if not logged:
                    _log.info(
                        "another worker of this web server runs node %s and its callbacks; forwarding calls to it",
                        self._node,
                        extra=event("web_worker.waits", node=self._node),
                    )
                await self._until_unlocked(None if logged else prepare)
                logged = True
            except OSError as error:
                raise ConfigurationError(f"{self._place} cannot be used: {error.strerror}", field="data_dir") from error
            else:
                self.is_node = True
                return
        raise Unavailable("this worker was stopped before it could run the node")

    async def _until_unlocked(self, prepare: Callable[[], None] | None) -> None:
        """Watch the open lock file, not its path, which is free once somebody has deleted the file."""
        with contextlib.ExitStack() as stack:
            files = []
            with contextlib.suppress(OSError):
                files.append(os.open(self._place / "lock", os.O_RDWR | os.O_CLOEXEC))
                stack.callback(os.close, files[0])
                keep_from_children(files[0])
            if prepare is not None:
                await to_thread(prepare)
            await asyncio.sleep(_POLL_S)
            while not self.is_over and not _lock_all(files):  # noqa: ASYNC110 (flock has no event to wait on)
                await asyncio.sleep(_POLL_S)

    def leave(self) -> None:
        """Let another worker run the node. Call this after the node has stopped. Idempotent."""
        self.is_over = True
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()

    def close(self) -> None:
        """Leave, and delete the temporary directory if no other worker uses it."""
        self.leave()
        if self._temp_dir is not None:
            self._temp_dir.leave()


class SharedTempDir:
    """
    A temporary directory shared by all processes that pass the same *name*, and deleted when the last one leaves.

    The first process clears anything left over from a crash.

    Raises:
        ConfigurationError: The directory belongs to another user or can't be created.
    """

    def __init__(self, name: str) -> None:
        self.path = Path(tempfile.gettempdir()) / f"pydrm-{os.geteuid()}-{name}"
        try:
            self._users = self._join()
        except OSError as error:
            raise ConfigurationError(f"{self.path} cannot be used: {error.strerror}", field="data_dir") from error

    def _join(self) -> list[int]:
        while True:
            self.path.mkdir(mode=0o700, exist_ok=True)
            found = self.path.lstat()
            # Other users can also write to the system's temporary directory.
            if found.st_uid != os.geteuid() or not self.path.is_dir() or self.path.is_symlink():
                raise ConfigurationError(f"{self.path} belongs to another user", field="data_dir")
            with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as stack:
                # The directory's lock outlasts the file, and keeps systemd-tmpfiles out. Releases before 0.4.0 only
                # know the file.
                users = []
                for path, flags in ((self.path, os.O_RDONLY), (self.path / _USERS, os.O_RDWR | os.O_CREAT)):
                    users.append(os.open(path, flags | os.O_CLOEXEC, 0o600))
                    stack.callback(os.close, users[-1])
                    keep_from_children(users[-1])
                if _lock_all(users):
                    self._clear()
                for descriptor in users:
                    fcntl.flock(descriptor, fcntl.LOCK_SH)
                # The last process to leave may have deleted it in the meantime.
                if os.fstat(users[-1]).st_nlink:
                    stack.pop_all()
                    return users

    def leave(self) -> None:
        """Stop using the directory, and delete it if no other process does."""
        # The file first, so that a process that leaves at the same time and locks the directory can also lock the file.
        for descriptor in reversed(self._users):
            fcntl.flock(descriptor, fcntl.LOCK_UN)
        with contextlib.suppress(FileNotFoundError):
            # If somebody has deleted it, other processes may use a new one at the same path.
            if _lock_all(self._users) and os.path.samestat(os.fstat(self._users[0]), self.path.stat()):
                shutil.rmtree(self.path, ignore_errors=True)
        for descriptor in self._users:
            os.close(descriptor)

    def _clear(self) -> None:
        for path in self.path.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path.name != _USERS:
                path.unlink()


def _lock_all(descriptors: list[int]) -> bool:
    """Try to lock the open files exclusively. Return False if another process has a lock on one."""
    for descriptor in descriptors:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        except OSError as error:
            if error.errno != errno.EBADF:  # NFS cannot lock a directory exclusively
                raise
    return True
