"""Calls the app's functions, async or plain, and keeps the secrets in their errors from spreading."""

import asyncio
import functools
import inspect
import os
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from pydrm import ConfigurationError, HandlerError, Temporary
from pydrm.integrations._errors import NoConnection

# Set in a refresh's task from its request on. Shared threads may all be busy, and accept nothing during the exit.
needs_own_thread = ContextVar("needs_own_thread", default=False)

# A shorter one would match ordinary words.
_TOKEN_LENGTH_MIN = 8


async def call(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call an async *function*, or a plain one in another thread."""
    if is_async(function):
        return await function(*arguments)
    submit = _in_new_thread if needs_own_thread.get() else _shared_threads(os.getpid()).submit
    result = await asyncio.wrap_future(submit(function, *arguments))
    return await result if inspect.isawaitable(result) else result


def is_async(function: Callable[..., Any]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def without_secrets(error: Exception, action: str, *tokens: str) -> Exception:
    """
    Return what to raise instead of *error*, without a traceback, because Sentry records local variables.

    Another library's message is dropped. It may quote a statement's values, a URL with the client's secret, or a token
    that we have never seen. An error that the app has raised for pydrm keeps its message, apart from *tokens*.
    """
    if isinstance(error, NoConnection):
        return Temporary(f"cannot {action}: {type(error).__name__}: {error}", origin="app")
    if not isinstance(error, HandlerError | ConfigurationError):
        return Temporary(f"cannot {action}: {_type_and_place(error)}", origin="app")
    for token in tokens:
        # A store may return None for an empty column.
        if isinstance(token, str) and len(token) >= _TOKEN_LENGTH_MIN and token in str(error):
            error.args = (str(error).replace(token, "{redacted}"),)
    error.__traceback__ = error.__cause__ = error.__context__ = None
    return error


def _type_and_place(error: BaseException) -> str:
    """Return a description such as "ProgrammingError from UndefinedTable at links.py:12"."""
    # An ORM's own type says little, so the driver's is added.
    cause = error.__cause__ and (error.__cause__.__cause__ or error.__cause__)
    text = type(error).__name__ + (f" from {type(cause).__name__}" if cause else "")
    for frame, line in traceback.walk_tb(error.__traceback__):
        if not frame.f_globals.get("__name__", "").startswith(("pydrm.", "asyncio.", "concurrent.")):
            return f"{text} at {Path(frame.f_code.co_filename).name}:{line}"
    return text


@functools.cache
def _shared_threads(process: int) -> Executor:
    """The default executor may be busy with the app's own calls. A forked *process* needs new threads."""
    return ThreadPoolExecutor(8, "pydrm oauth")


def _in_new_thread(function: Callable[..., Any], /, *arguments: Any) -> Future[Any]:
    def run() -> None:
        try:
            future.set_result(function(*arguments))
        except BaseException as error:  # noqa: BLE001 (the caller raises it)
            future.set_exception(error)

    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    threading.Thread(target=run, name="pydrm oauth").start()
    return future
