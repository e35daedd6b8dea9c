"""
Keeps file descriptors out of the application's forked children, such as process pool workers.

A connection, port or lock stays open until every process has closed its descriptor. Without this module, a child that
outlives a killed node would keep them all open.
"""

import contextlib
import os

# Device and inode reveal whether a descriptor number was reused, so closed descriptors need not be unregistered.
_files: dict[int, tuple[int, int]] = {}


def keep_from_children(descriptor: int) -> None:
    """Drop *descriptor* in every child forked from now on. It stays open in this process."""
    identity = _identity(descriptor)
    if identity is not None and identity[1]:
        _files[descriptor] = identity


def _replace_all() -> None:
    """
    Replace each registered descriptor with /dev/null in a newly forked child.

    The owning objects are not shut down or closed: that would affect the parent's connection, or free a number that the
    object closes again later. No locks are taken, since a thread that doesn't exist in the child may hold them.
    """
    files = _files.copy()
    _files.clear()
    mine = [descriptor for descriptor, identity in files.items() if _identity(descriptor) == identity]
    if not mine:
        return
    # Close one first, so that /dev/null can be opened even at the open file limit.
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


# Registered once per process, because fork hooks cannot be removed.
os.register_at_fork(after_in_child=_replace_all)
