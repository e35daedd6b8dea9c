"""Unix sockets at paths of any length. The address of a socket has room for some hundred bytes (unix(7))."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

_BYTES_MAX = 100


def listening(path: Path) -> socket.socket:
    """Return a socket that listens at *path*, in place of any file there. Raises OSError."""
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    try:
        with _short(path) as address:
            listener.bind(address)
        listener.listen(128)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener


def connected(path: Path, timeout_s: float) -> socket.socket:
    """Return a socket that is connected with the one at *path*. Raises OSError."""
    found = socket.socket(socket.AF_UNIX)
    try:
        found.settimeout(timeout_s)
        with _short(path) as address:
            found.connect(address)
    except OSError:
        found.close()
        raise
    return found


@contextlib.contextmanager
def _short(path: Path) -> Iterator[str]:
    if len(os.fsencode(path)) <= _BYTES_MAX:
        yield str(path)
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        # Linux alone has this name for it. Elsewhere the caller gets an error that says what is too long.
        yield f"/proc/self/fd/{directory}/{path.name}" if Path("/proc/self/fd").is_dir() else str(path)
    finally:
        os.close(directory)
