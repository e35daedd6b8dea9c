"""
File descriptors kept in reserve for the write-ahead log and snapshots.

The app, its clients or the resources may use up the descriptors of the process. A node that then cannot open its next
log segment has to stop, so it gives up a spare descriptor instead, and takes it back as soon as one is free.
"""

import contextlib
import errno
import os
from collections.abc import Callable

# A node needs about four at a time. The rest make up for those that another thread takes first.
SPARE = 16


# Shared by all nodes of the process. There is no lock, which a forked child could inherit; each operation is atomic.
_spares: list[int] = []
_users: set[object] = set()


def reserve(user: object) -> None:
    """Keep the reserve until *user* calls `unreserve`."""
    _users.add(user)
    refill()


def unreserve(user: object) -> None:
    """Close the spare descriptors, unless they have another user. Idempotent."""
    _users.discard(user)
    while not _users and _close_one():
        pass


def refill() -> None:
    """Replace missing spares, if possible. Call it after closing a file."""
    with contextlib.suppress(OSError):
        while _users and len(_spares) < SPARE:
            _spares.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))


def with_spare[**P, T](opens: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T:
    """Call *opens*, which opens one file. If there is no descriptor left, close a spare and retry."""
    try:
        while True:
            try:
                return opens(*arguments, **keywords)
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE) or not _close_one():
                    raise
    finally:
        refill()


def _close_one() -> bool:
    try:
        os.close(_spares.pop())
    except IndexError:
        return False
    return True
