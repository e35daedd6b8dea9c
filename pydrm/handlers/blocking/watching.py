"""
Tells whether a plain callback has ignored its message, as it would a heartbeat; see rule 3 in `delivery.live_feeds`.

All I/O goes through a function that is written in C. So a call did none if it only used those of the built-in types,
such as `dict.get`. Its duration would be easier to measure, but depends on the machine's load.
"""

import inspect
import sys
import time
from collections.abc import Callable
from types import FrameType, ModuleType
from typing import Any

from pydrm.agent.handles.work.buffered import Repeat

_HARMLESS_MODULES = ("builtins", "re")
_HARMLESS_FUNCTIONS = (sys.setprofile, time.monotonic, time.time)


def watched(repeat: Repeat, function: Callable[[Any], object], argument: object) -> object:
    """Call *function* in this thread, and set `thread_did_work` of *repeat*, unless the app's profiler is running."""
    if sys.getprofile() is not None:
        return function(argument)

    def on_event(frame: FrameType, name: str, called: object) -> None:
        if name == "c_call" and not _is_harmless(called):
            repeat.thread_did_work = True
            sys.setprofile(None)  # so the rest of the call runs at full speed

    repeat.thread_did_work = False
    sys.setprofile(on_event)
    try:
        result = function(argument)
    finally:
        sys.setprofile(None)
    if inspect.isawaitable(result):
        repeat.thread_did_work = True  # its work is still to come
    return result


def _is_harmless(function: object) -> bool:
    owner = getattr(function, "__self__", None)
    if isinstance(owner, ModuleType):
        return owner.__name__ in _HARMLESS_MODULES or function in _HARMLESS_FUNCTIONS
    owner_class = owner if isinstance(owner, type) else type(owner)
    return owner is not None and owner_class.__module__ in _HARMLESS_MODULES
