"""Unix sockets with paths of any length. A socket address is limited to about 100 bytes (unix(7))."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

_BYTES_MAX = 100


def listening(path: Path) -> socket.socket:
    """Return a socket listening at *path*, replacing any existing file. Raises OSError."""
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
    """Return a socket connected to *path*. Raises OSError."""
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
        # Only Linux has /proc/self/fd. Elsewhere the caller gets a "path too long" error.
        yield f"/proc/self/fd/{directory}/{path.name}" if Path("/proc/self/fd").is_dir() else str(path)
    finally:
        os.close(directory)
