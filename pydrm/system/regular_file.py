"""
Access to files that a definition names. Only regular files are accepted.

Opening a pipe blocks until another process writes to it, and a device may never end. A regular file may block too, on a
network mount, so call these functions in a thread.
"""

import errno
import os
import stat
from pathlib import Path


def stat_regular(path: str | Path) -> os.stat_result:
    """Return the status of *path*. Raises OSError, with a `strerror`, if it is missing or not a regular file."""
    return _checked(os.stat(path))


def read_regular(path: str | Path, bytes_max: int) -> bytes:
    """Return the content of *path*, but at most one byte more than *bytes_max*. Raises OSError like `stat_regular`."""
    # Check before opening, which has side effects on some devices, and again, because the path may have been replaced.
    stat_regular(path)
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        _checked(os.fstat(file.fileno()))
        return file.read(bytes_max + 1) or b""


def _checked(status: os.stat_result) -> os.stat_result:
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "it is not a regular file")
    return status
