"""
`redacted_error`: a copy of an exception for a log record, without secrets.

Error trackers don't use a record's formatted text. They read the exception itself: its attributes, notes and causes,
and the local variables of its frames. So the copy only has redacted texts, and its frames only have their locations.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from traceback import walk_tb
from types import FunctionType, TracebackType
from typing import Any

# Bounds the work, and the recursion, for a long chain or a large group.
_ERRORS_MAX = 50


def redacted_error(error: BaseException, redact: Callable[[str], str]) -> BaseException:
    """Return a copy of *error* and its causes, with all texts passed through *redact*. *error* is not changed."""
    copies: dict[int, BaseException] = {}
    visited = 0

    def copy(original: BaseException) -> BaseException:
        nonlocal visited
        if id(original) in copies:
            return copies[id(original)]
        visited += 1
        if visited > _ERRORS_MAX:
            return Exception("additional exceptions are omitted")
        if isinstance(original, BaseExceptionGroup):
            members = [copy(member) for member in original.exceptions[:_ERRORS_MAX]]
            new: BaseException = BaseExceptionGroup(redact(original.message), members)
        else:
            new = _with_message(type(original), redact(_message(original)))
        copies[id(original)] = new
        if isinstance(notes := getattr(original, "__notes__", None), list):
            new.__notes__ = [redact(note) for note in notes if isinstance(note, str)]
        if original.__cause__ is not None:
            new.__cause__ = copy(original.__cause__)
        elif original.__context__ is not None and not original.__suppress_context__:
            new.__context__ = copy(original.__context__)
        return new.with_traceback(_without_locals(original.__traceback__))

    return copy(error)


def _message(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 (a foreign `__str__` may raise anything)
        return "(str() failed)"


def _with_message(cls: Any, message: str) -> BaseException:
    """Return an instance of *cls* if it can show *message*, or else of a class with its name. Skips `__init__`."""
    try:
        new: BaseException = cls.__new__(cls)
        new.args = (message,)
        if str(new) == message and not isinstance(new, SyntaxError):
            return new
    except Exception:  # noqa: BLE001 (a foreign class may need its attributes for anything)
        pass
    return _stand_in_class(cls.__module__, cls.__qualname__)(message)


@lru_cache(maxsize=256)
def _stand_in_class(module: str, name: str) -> type[Exception]:
    return type(name.rpartition(".")[2], (Exception,), {"__module__": module, "__qualname__": name})


def _without_locals(traceback: TracebackType | None) -> TracebackType | None:
    copy = None
    for frame, line in reversed(list(walk_tb(traceback))):
        code = _empty.__code__.replace(co_filename=frame.f_code.co_filename, co_name=frame.f_code.co_name)
        # The frame of a generator that has not started has no caller, whose variables would be reachable.
        generator = FunctionType(code, {"__name__": frame.f_globals.get("__name__")})()
        # Without an instruction offset, the `traceback` module uses the line number.
        copy = TracebackType(copy, generator.gi_frame, -1, line or 0)
    return copy


def _empty() -> Iterator[None]:
    yield
