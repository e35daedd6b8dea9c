"""`SharedTempDir`: a temporary directory that exists for as long as one of several processes uses it."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from pathlib import Path

from pydrm.errors import ConfigurationError
from pydrm.system.forks import keep_from_children

_USERS = "users"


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
