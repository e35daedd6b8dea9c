"""
Makes it safe to read the stacks of other threads.

Python 3.11 creates frame objects on demand, and any allocation may start a garbage collection. Its finalizers let the
other thread continue, so the interpreter may then use a frame that has been freed, and crash. `sys._current_frames` can
also deadlock there (https://github.com/python/cpython/issues/106883). Later versions collect only between bytecodes.
"""

from __future__ import annotations

import contextlib
import gc
import os
import sys
import threading
from collections.abc import Iterator

_lock = threading.Lock()
_readers = 0
_was_enabled = False


@contextlib.contextmanager
def reading_frames() -> Iterator[None]:
    """On Python 3.11, postpone garbage collections until the block ends. It must be short, and must not await."""
    global _readers, _was_enabled
    if sys.version_info >= (3, 12):
        yield
        return
    with _lock:
        if not _readers:
            _was_enabled = gc.isenabled()
        _readers += 1
        gc.disable()
    try:
        yield
    finally:
        with _lock:
            _readers -= 1
            if _was_enabled and not _readers:
                gc.enable()


def _forget_parent() -> None:
    global _lock, _readers
    if _readers and _was_enabled:
        gc.enable()
    _lock, _readers = threading.Lock(), 0


os.register_at_fork(after_in_child=_forget_parent)
