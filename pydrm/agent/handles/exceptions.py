"""Describes the exceptions of the application's code for the status and the logs, without the resource's secrets."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from functools import partial
from traceback import walk_tb
from typing import Any

from pydrm.agent.handles.failure import FailedAttempt
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.redaction import without_secrets
from pydrm.agent.reports.truncation import message_of
from pydrm.errors import HandlerError, Temporary


def described(hold: Hold, error: BaseException) -> str:
    """Return the type and the redacted message of the application's *error*."""
    error = _unwrapped(error)
    if is_cancellation(error):
        return "CancelledError: an operation that it awaited was cancelled"
    return ": ".join(filter(None, (type(error).__name__, message_of(error, partial(without_secrets, hold)))))


def place_of(error: BaseException, function: Callable[..., Any]) -> str:
    """Return where in the file of *function* its *error* was raised, in parentheses, or ""."""
    file = getattr(getattr(inspect.unwrap(function), "__code__", None), "co_filename", "")
    lines = [
        line
        for frame, line in walk_tb(_unwrapped(error).__traceback__)
        if frame.f_code.co_filename == file and not str(frame.f_globals.get("__name__")).startswith("pydrm.")
    ]
    return f" (line {lines[-1]} of {file.rpartition('/')[2]})" if lines else ""


def redacted_in_place(hold: Hold, error: HandlerError) -> HandlerError:
    """Redact the message of *error* and return it. If its class has its own `__str__`, return a replacement."""
    detail = without_secrets(hold, message_of(error))
    if detail != message_of(error):
        object.__setattr__(error, "args", (detail,))  # a subclass may be frozen
    if detail == message_of(error):
        return error
    replacement = (FailedAttempt.of(error).raised or Temporary)(detail)
    vars(replacement).update(vars(error))
    return replacement


def is_cancellation(error: BaseException) -> bool:
    """Return whether *error* is a CancelledError, also that of an earlier copy of asyncio, which ddtrace may unload."""
    is_copy = (type(error).__module__, type(error).__name__) == ("asyncio.exceptions", "CancelledError")
    return is_copy or isinstance(error, asyncio.CancelledError)


def _unwrapped(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
