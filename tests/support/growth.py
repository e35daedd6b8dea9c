"""
`is_linear`: whether the cost of a function grows no faster than its input.

It compares the CPU time of this thread at two sizes, which other processes hardly affect. Noise only adds time, so one
linear measurement proves the function linear, and it fails only if every attempt does.
"""

import contextlib
import gc
import signal
import time
from collections.abc import Callable

# An input 16 times as long takes a linear function 16 times as long, and a quadratic one 256 times.
_FACTOR = 16
_RATIO_MAX = 64
_ATTEMPTS = 5

# Quadratic work on thousands of characters takes longer than this, so a faster call needs no second look.
_NEGLIGIBLE_S = 0.001
_ENDLESS_S = 5.0


class _Endless(BaseException):
    pass


def is_linear[T](call: Callable[[T], object], make: Callable[[int], T], size: int = 8000) -> bool:
    """Return whether `call(make(size))` takes linear time. *call* may raise. Use it in the main thread."""
    try:
        for _ in range(_ATTEMPTS):
            large_s = _cpu_s(call, make(size))
            if large_s < _NEGLIGIBLE_S or large_s < _RATIO_MAX * _cpu_s(call, make(size // _FACTOR)):
                return True
    except _Endless:
        pass
    return False


def _cpu_s[T](call: Callable[[T], object], argument: T) -> float:
    def interrupt(*_: object) -> None:
        raise _Endless

    previous, collects = signal.signal(signal.SIGVTALRM, interrupt), gc.isenabled()
    gc.disable()
    signal.setitimer(signal.ITIMER_VIRTUAL, _ENDLESS_S)
    try:
        began = time.thread_time()
        with contextlib.suppress(Exception):
            call(argument)
        return time.thread_time() - began
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
        if collects:
            gc.enable()
