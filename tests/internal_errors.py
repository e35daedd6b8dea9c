"""
Collects the errors that pydrm only logs, so that tests/conftest.py can fail the test.

pydrm survives most of its bugs: it retries the resource, or asyncio logs the exception. An exception counts if it has
passed through pydrm, but not through a test or an app. A test that causes such an error on purpose needs the marker
`plants_bug`. asyncio reports a failed task when it is collected, so read the traceback before suspecting the test.
"""

from __future__ import annotations

import logging
import re
import sys
import threading
from traceback import extract_tb, format_exception, walk_tb

import pytest

found: list[str] = []

_BUG_EVENTS = ("bug", "admin.failed", "send.failed", "request.impossible")
_DEPENDENCIES = {"aiohttp", "attr", "msgspec", "picows", "pysyncobj", "redis", "websockets", "yarl"}
_OWN_PACKAGES = sys.stdlib_module_names | _DEPENDENCIES | {"pydrm"}
_IN_A_PROCESS = re.compile(
    "a bug in the (engine|state machine)|from another (thread|node) failed|the admin API failed|cannot be proposed"
    "|cannot trust its state|states differ|exception was never retrieved|Exception in (callback|thread)"
)


def note(what: str, error: BaseException) -> None:
    """Record *error* if it is pydrm's own."""
    if _is_own(error):
        found.append("".join([f"{what}\n", *format_exception(error)]))


def watch(patch: pytest.MonkeyPatch) -> None:
    """Watch all loggers, all threads, and the logs of each `ProcessCluster`."""
    from pydrm.testing.processes import ProcessCluster  # here, because importing it writes bytecode

    handle, excepthook, close = logging.Logger.handle, threading.excepthook, ProcessCluster.close

    def handle_record(logger: logging.Logger, record: logging.LogRecord) -> None:
        if record.levelno >= logging.ERROR:
            _check(record)
        handle(logger, record)

    def thread_failed(arguments: threading.ExceptHookArgs) -> None:
        note("a thread failed", arguments.exc_value)
        excepthook(arguments)

    def close_cluster(cluster: ProcessCluster) -> None:
        for node in cluster._nodes.values():
            if node._log_path.exists() and (match := _IN_A_PROCESS.search(node.log())):
                found.append(f"node {node.name} logged: {match.string[match.start() :][:3000]}")
        close(cluster)

    patch.setattr(logging.Logger, "handle", handle_record)
    patch.setattr(threading, "excepthook", thread_failed)
    patch.setattr(ProcessCluster, "close", close_cluster)


def _check(record: logging.LogRecord) -> None:
    event = getattr(record, "event_name", "")
    error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
    if error is None:
        if event in _BUG_EVENTS:
            found.append(f"{record.name} logged: {record.getMessage()}")
    elif event in _BUG_EVENTS or record.name == "asyncio" or (event == "resource.exception" and is_accident(error)):
        note(f"{record.name} logged: {record.msg}", error)


def is_accident(error: BaseException) -> bool:
    """Return whether *error* has no `raise` statement. pydrm uses those for control flow and an app's mistakes."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_accident, error.exceptions))
    return not any(frame.line.startswith("raise ") for frame in extract_tb(error.__traceback__, limit=-1))


def _is_own(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_own, error.exceptions))
    modules = {str(frame.f_globals.get("__name__")) for frame, _ in walk_tb(error.__traceback__)}
    packages = {module.partition(".")[0] for module in modules - {"tests.virtual_time"}}
    # The garbage collector closes the coroutines of nodes that were never stopped.
    return "pydrm" in packages and packages <= _OWN_PACKAGES and "GeneratorExit" not in repr(error)
