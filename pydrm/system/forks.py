"""
Descriptors that a forked child of the app must not keep, such as a worker of a process pool.

A connection, a port and a lock last until each process that has their descriptor has closed it. So when a node is
killed, a child that lives on would keep all that the node held.
"""

from __future__ import annotations

import contextlib
import os

# Device and inode tell whether the number is another file's by now, so nothing has to be taken out when it is closed.
_files: dict[int, tuple[int, int]] = {}


def keep_from_children(descriptor: int) -> None:
    """Have children that are forked from now on lose *descriptor*. This process keeps it."""
    identity = _identity(descriptor)
    if identity is not None and identity[1]:
        _files[descriptor] = identity


def _replace_all() -> None:
    """
    Put /dev/null in the place of each descriptor, in a child that was just forked.

    Nothing is shut or closed by its own object: that would reach the connection of the parent, or free a number that
    the object closes once more later. No lock is taken: a thread that does not exist here may have it.
    """
    files = _files.copy()
    _files.clear()
    mine = [descriptor for descriptor, identity in files.items() if _identity(descriptor) == identity]
    if not mine:
        return
    # Closed first: at the limit of open files /dev/null gets this number, and no other one is free.
    os.close(mine[0])
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor in mine:
        if descriptor != null:
            os.dup2(null, descriptor, inheritable=False)
    if null not in mine:
        os.close(null)


def _identity(descriptor: int) -> tuple[int, int] | None:
    with contextlib.suppress(OSError):
        status = os.fstat(descriptor)
        return status.st_dev, status.st_ino
    return None


# Once for the process: a hook cannot be taken back.
os.register_at_fork(after_in_child=_replace_all)
