"""
`without_collections`: decodes a large document without garbage collections in between.

A decoder that creates millions of lists starts thousands of collections, and each full one visits all of them again.
On Python 3.11 that takes several times as long as the decoding, and stops every thread, including the one that renews
the lease. Later versions only collect between bytecodes.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from functools import partial
from operator import call
from typing import Any, TypeVar

T = TypeVar("T")


def without_collections(decode: Callable[[T], Any], data: T) -> Any:
    """
    Return `decode(data)`, and postpone garbage collections until then.

    *decode* must be a C function that keeps the GIL. The app then never sees the collector disabled, on any thread.
    """
    # Python switches threads after a call, but not after unpacking an iterator. With plain calls, a waiting thread
    # would run right after `decode`. If it disabled the collector for its own reasons, this function would undo that.
    check = map(call, [gc.isenabled])
    functions: list[Callable[[], Any]] = [gc.disable, partial(decode, data)]
    steps = map(call, functions)
    [is_enabled] = check
    if not is_enabled:
        return decode(data)
    try:
        _, value = steps
    finally:
        gc.enable()
    return value
