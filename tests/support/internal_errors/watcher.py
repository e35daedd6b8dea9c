"""
Finds the errors that pydrm survives in this process.

A bug that pydrm reports as its own always counts. An exception in a kind, task, thread or loop callback counts unless
it has passed through a test's or an app's code, because tests make that code fail all the time.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from traceback import extract_tb, format_exception

import pydrm
from pydrm.system.bugs import _NOT_APP_PACKAGES, has_app_frames, modules_of, observers, record_bug

PACKAGE = f"{Path(pydrm.__file__).parent}/"

# A task may pass any other exception to the code that awaits it.
MISTAKES = (
    *(ArithmeticError, AssertionError, AttributeError, LookupError, NameError, RuntimeError, TypeError, ValueError),
    asyncio.InvalidStateError,
)


class Watcher:
    """
    Calls *report* with the description of each error, and the test that has caused it.

    Attributes:
        test: The running test, which the owner sets.
    """

    def __init__(self, report: Callable[[str, object], None]) -> None:
        self.test: object = None
        self._report = report

    def install(self, replace: Callable[[object, str, object], None]) -> None:
        """Start watching. *replace* works like `setattr`."""

        def call_first(owner: object, name: str, check: Callable[..., None]) -> None:
            @wraps(original := getattr(owner, name))
            def checked(*arguments):
                check(*arguments)
                return original(*arguments)

            replace(owner, name, checked)

        observers.append(self._caught)
        call_first(logging.Logger, "handle", self._logged)
        call_first(threading, "excepthook", self._thread_failed)
        for loop in filter(None, [asyncio.BaseEventLoop, getattr(sys.modules.get("uvloop"), "Loop", None)]):
            call_first(loop, "call_exception_handler", self._unhandled)
            replace(loop, "create_task", self._watching(loop.create_task))

    def _caught(self, error: BaseException) -> None:
        self._report(_describe("pydrm caught an exception", error), self.test)

    def _logged(self, logger: logging.Logger, record: logging.LogRecord) -> None:
        # Some tests load earlier releases, whose bugs cannot be fixed.
        if record.levelno < logging.ERROR or not record.pathname.startswith(PACKAGE):
            return
        is_bug = getattr(record, "event_name", "") in ("bug", "admin.failed")
        if is_bug and record.exc_info:
            record_bug(record.exc_info[1])
        elif is_bug or "cannot trust its state" in record.getMessage():
            self._report(f"{logger.name} logged: {record.getMessage()}", self.test)

    def _thread_failed(self, arguments: threading.ExceptHookArgs) -> None:
        if _is_own(arguments.exc_value):
            self._report(_describe("a thread failed", arguments.exc_value), self.test)

    def _unhandled(self, loop: asyncio.AbstractEventLoop, context: dict) -> None:
        """The garbage collector reports an unretrieved exception, possibly long after its loop was last used."""
        error, message = context.get("exception"), context.get("message", "")
        if error is not None and _is_own(error):
            test = self.test if loop.is_running() else getattr(loop, "last_test", self.test)
            self._report(_describe(message, error), test)

    def _watching(self, create_task: Callable[..., asyncio.Task]) -> Callable[..., asyncio.Task]:
        @wraps(create_task)
        def create_watched_task(loop, coro, **options):
            loop.last_test = self.test
            task = create_task(loop, coro, **options)
            file = coro.cr_code.co_filename if hasattr(coro, "cr_code") else ""
            # The conformance checks report their results as assertions.
            if file.startswith(PACKAGE) and "/testing/conformance/" not in file:
                task.add_done_callback(self._task_ended)
            return task

        return create_watched_task

    def _task_ended(self, task: asyncio.Task) -> None:
        """asyncio never reports a task that is later cancelled or gathered, as most are when a node stops."""
        # `exception()` would mark it as retrieved.
        error = getattr(task, "_exception", None)
        if error is not None and _is_mistake(error):
            self._report(_describe("a task failed", error), self.test)


def _is_own(error: BaseException) -> bool:
    if has_app_frames(error):
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_own, error.exceptions))
    # A callback with the wrong arguments has no frame, and neither has an exception that was only set on a future.
    # An SDK such as aiomqtt may leave one of its own class there.
    if isinstance(error, TypeError) or error.__traceback__ is None:
        return type(error).__module__.partition(".")[0] in _NOT_APP_PACKAGES
    # The tests' servers use pydrm's other libraries too.
    return any(module.partition(".")[0] == "pydrm" for module in modules_of(error))


def _is_mistake(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_mistake, error.exceptions))
    # A certificate error is also a ValueError.
    if not isinstance(error, MISTAKES) or isinstance(error, OSError | pydrm.DrmError) or has_app_frames(error):
        return False
    # pydrm raises some of these on purpose, to reject a caller's arguments.
    frames = extract_tb(error.__traceback__)[-1:]
    is_deliberate = any(frame.filename.startswith(PACKAGE) and frame.line.startswith("raise ") for frame in frames)
    return isinstance(error, AssertionError) or not is_deliberate


def _describe(what: str, error: BaseException) -> str:
    return "".join([f"{what}\n", *format_exception(error)])
