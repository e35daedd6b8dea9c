"""
Examines the exceptions of the application's code, and describes them without the resource's secrets.

A task group wraps each exception in an `ExceptionGroup`, even that of its body. `raised_by_app` chooses among them.
"""

import asyncio
import inspect
from collections.abc import Callable, Iterator
from functools import partial
from traceback import walk_tb
from types import FrameType
from typing import Any

from pydrm.agent.handles.app_code.redaction import without_secrets
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import FailedAttempt, delay_of
from pydrm.agent.reports.truncation import message_of
from pydrm.errors import HandlerError, Reconnect, Temporary


def described(context: HoldContext, error: BaseException) -> str:
    """Return the type and the redacted message of the application's *error*, or of the first in its group."""
    error = next(leaves(error))
    if is_cancellation(error):
        return "CancelledError: an operation that it awaited was cancelled"
    return ": ".join(filter(None, (type(error).__name__, message_of(error, partial(without_secrets, context)))))


def place_of(error: BaseException, function: Callable[..., Any]) -> str:
    """Return where in the file of *function* its *error* was raised, in parentheses, or ""."""
    file = getattr(getattr(inspect.unwrap(function), "__code__", None), "co_filename", "")
    lines = [
        line
        for frame, line in walk_tb(next(leaves(error)).__traceback__)
        if frame.f_code.co_filename == file and not str(frame.f_globals.get("__name__")).startswith("pydrm.")
    ]
    return f" (line {lines[-1]} of {file.rpartition('/')[2]})" if lines else ""


def redacted_in_place(context: HoldContext, error: HandlerError) -> HandlerError:
    """Redact the message of *error* and return it. If its class has its own `__str__`, return a replacement."""
    detail = without_secrets(context, message_of(error))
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


def raised_by_app(error: BaseException) -> HandlerError | None:
    """
    Return the `HandlerError` that the application has raised, which may be inside the group *error*, or None.

    Of several, return the one with the longest delay, or else the first failure. `Reconnect` must not hide a failure.

    pydrm raises the same classes, for example when a send finds no connection. Those don't express a decision of the
    application, so a heartbeat that comes too early must not make its resource fail permanently.
    """
    raised = [
        one
        for one in leaves(error)
        if isinstance(one, HandlerError) and not is_from_pydrm(one) and not _is_from_cleanup(one)
    ]
    return max(raised, key=lambda one: (delay_of(one) or 0, not isinstance(one, Reconnect)), default=None)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions in the possibly nested group *error*, or else *error* itself."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves(member)
    else:
        yield error


def is_from_pydrm(error: BaseException) -> bool:
    """Return whether *error* was first raised in pydrm's own code, which doesn't include the integrations."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return bool(frames) and is_own_frame(frames[-1])


def is_own_frame(frame: FrameType) -> bool:
    """Return whether *frame* runs pydrm's own code. An integration acts for the application, as a copy of it would."""
    module = str(frame.f_globals.get("__name__"))
    return module.startswith("pydrm.") and not module.startswith("pydrm.integrations.")


def _is_from_cleanup(error: BaseException) -> bool:
    """Return whether *error* was raised while code unwound, after a cancellation or a task's failed call of pydrm."""
    context = error.__context__
    if isinstance(context, BaseExceptionGroup):
        return error.__cause__ is None and all(map(is_from_pydrm, leaves(context)))
    return isinstance(context, asyncio.CancelledError)
