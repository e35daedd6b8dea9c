"""
The loggers of pydrm. While a node runs, a thread of its own hands their records to the app's handlers.

A handler may hang: a terminal that was stopped with Ctrl-S, a full pipe, a log server that does not answer. Then only
that thread waits for it. The app's threads wait for a record to be handled, so that it is where they look for it, such
as in `assertLogs`; but not for long, and not again while the handler hangs. The engine's threads never wait.
"""

from __future__ import annotations

import _thread
import atexit
import contextvars
import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping
from queue import SimpleQueue

from pydrm.text.escaping import one_line

# The fields that name what a record is about. They stand in its text too.
_NAMING_FIELDS = ("resource", "token", "node")

RECORDS_MAX = 10_000

# How long a thread of the app waits for a record to be handled.
_PATIENCE_S = 0.05

# How long the end of the last node, or of the interpreter, waits for handlers.
_DRAIN_S = 1.0


Job = Callable[[], None]

# The parent of all loggers here. Apps configure it by this name, so it is there before any of them does.
logging.getLogger("pydrm")


class _Writer:
    """The queue and its thread. The thread starts with the first node and ends with the last one."""

    def __init__(self) -> None:
        # `SimpleQueue.put` never waits, and may be called from a finalizer; see the documentation of `queue`.
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._users = 0
        self._thread: threading.Thread | None = None
        self._dropped = 0
        self._hangs = False
        # Of each thread: whether it never waits for its records, and whether it writes them itself.
        self._thread_local = threading.local()

    @property
    def runs(self) -> bool:
        return self._users > 0

    def put(self, job: Job) -> None:
        """Queue *job*; return when it is done, unless that takes long or this thread never waits."""
        if getattr(self._thread_local, "writes_at_once", False):
            job()
            return
        if self._jobs.qsize() >= RECORDS_MAX:
            self._dropped += 1
            return
        if self._hangs or getattr(self._thread_local, "never_waits", False):
            self._jobs.put(job)
            return
        done = threading.Event()

        def and_tell() -> None:
            try:
                job()
            finally:
                done.set()

        self._jobs.put(and_tell)
        if not done.wait(_PATIENCE_S):
            self._hangs = True

    def never_wait(self) -> None:
        self._thread_local.never_waits = True

    def begin(self) -> None:
        with self._lock:
            self._users += 1
            if self._users == 1:
                # A queue of its own: the last thread may still hang in a handler, and end with its own queue.
                self._jobs = SimpleQueue()
                self._thread = threading.Thread(target=self._run, args=(self._jobs,), name="pydrm-log", daemon=True)
                self._thread.start()

    def end(self) -> None:
        with self._lock:
            self._users -= 1
            if self._users:
                return
            self._jobs.put(None)
        self.drained()

    def drained(self) -> bool:
        """Wait for the last thread's end, but not for long; return whether everything is written."""
        if self._thread is not None and not self.runs:
            self._thread.join(_DRAIN_S)
        return self._thread is None or not self._thread.is_alive()

    def drain(self) -> None:
        """Wait until everything is written that was logged so far, but not for long."""
        if self.runs:
            written = threading.Event()
            self._jobs.put(written.set)
            written.wait(_DRAIN_S)

    def _run(self, jobs: SimpleQueue[Job | None]) -> None:
        # A handler may log, too.
        self.never_wait()
        while (job := jobs.get()) is not None:
            for work in (job, self._tell_what_is_lost):
                try:
                    work()
                except Exception:  # noqa: BLE001 (a border: a handler of the app's that fails must not end the log)
                    # As `logging.Handler.handleError` has it.
                    if logging.raiseExceptions:
                        traceback.print_exc()
                self._hangs = False

    def _tell_what_is_lost(self) -> None:
        if not self._dropped:
            return
        dropped, self._dropped = self._dropped, 0
        # The queue may still be full, and this record would be lost, too.
        self._thread_local.writes_at_once = True
        try:
            _log.warning(
                "%d log records of pydrm are lost: the app's handlers were too slow", dropped, extra=event("log.lost")
            )
        finally:
            self._thread_local.writes_at_once = False


_writer = _Writer()
atexit.register(_writer.drain)
# A forked child has no such thread, and a lock may have been taken when it was forked: it begins anew.
os.register_at_fork(after_in_child=_writer.__init__)  # type: ignore[misc]


def get_logger(name: str) -> logging.Logger:
    """Return the logger *name*, whose records are queued while a node runs. Levels and filters apply at once."""
    logger = logging.getLogger(name)

    def call_handlers(record: logging.LogRecord) -> None:
        if isinstance(record.args, tuple):
            record.args = tuple(map(_in_one_line, record.args))
        _name_in_text(record)
        if not _writer.runs:
            type(logger).callHandlers(logger, record)
            return
        # Handlers may read the context of the caller, such as the id of a trace.
        context = contextvars.copy_context()
        _writer.put(lambda: context.run(type(logger).callHandlers, logger, record))

    # On this logger alone: the app may have chosen the class of all loggers, or patched it, as error trackers do.
    logger.callHandlers = call_handlers  # type: ignore[method-assign]
    return logger


def event(name: str, fields: Mapping[str, object] | None = None, /, **more: object) -> dict[str, object]:
    """
    Return the argument `extra` of a record: the name of its event, by which programs know it, and its fields.

    Names are like "resource.opened". They stay the same when the text changes.
    """
    return {"event_name": name, **(fields or {}), **more}


def quoted(value: object) -> str:
    """Return *value* as it stands after "name=" in a line: in quotes if it would not be one word."""
    text = str(value)
    return text if text and text.isprintable() and " " not in text and '"' not in text else json.dumps(text)


def _in_one_line(argument: object) -> object:
    """Keep what others have written, such as a third party in an error, from forging a line or acting on a terminal."""
    if isinstance(argument, BaseException):
        try:
            argument = str(argument)
        except Exception:  # noqa: BLE001 (the class may be the app's; `logging` reports it)
            return argument
    return one_line(argument) if isinstance(argument, str) else argument


def _name_in_text(record: logging.LogRecord) -> None:
    """Add the fields that name something to the text of *record*, because most apps show the text alone."""
    named = [(name, getattr(record, name, "")) for name in _NAMING_FIELDS]
    names = [f"{name}={quoted(value)}" for name, value in named if value not in ("", None)]
    if not names:
        return
    if record.args and not isinstance(record.args, tuple):
        record.msg, record.args = record.getMessage(), ()
    # As arguments, so that tools which group records by their unformatted text still do.
    text = str(record.msg) if record.args else str(record.msg).replace("%", "%%")
    record.msg = text + " %s" * len(names)
    record.args = (*(record.args or ()), *names)


_log = get_logger("pydrm.log")


def begin_queueing() -> None:
    """Queue the records of pydrm until `end_queueing` was called as often."""
    _writer.begin()


def end_queueing() -> None:
    """Undo one `begin_queueing`. The last one returns when all records are written, or after a second."""
    _writer.end()


def never_wait() -> None:
    """Have the calling thread only queue its records: it keeps the lease, and must not wait for a handler."""
    _writer.never_wait()


def is_log_written() -> bool:
    """
    Return whether the app's handlers have taken all records, once no node runs any more.

    If not, a handler hangs, and the end of the interpreter would wait for it for ever: `logging.shutdown` does.
    """
    return _writer.drained()


def write_last_words(message: str, *, timeout_s: float) -> None:
    """
    Write *message* to stderr and log it as CRITICAL; return when that is done, or after *timeout_s*.

    For a thread that is about to end the process and must not wait for a handler that hangs. It takes no lock.
    """
    written = False

    def write() -> None:
        nonlocal written
        # An app may log elsewhere, and its supervisor shows stderr.
        sys.stderr.write(f"pydrm: {message}\n")
        sys.stderr.flush()
        # Without any, `logging` would write it to stderr again.
        if _log.hasHandlers():
            fields = event("process.exits")
            record = _log.makeRecord(_log.name, logging.CRITICAL, __file__, 0, message, (), None, extra=fields)
            type(_log).callHandlers(_log, record)
        logging.shutdown()
        written = True

    # Not by `threading.Thread`, whose `start` takes a lock that all threads share.
    _thread.start_new_thread(write, ())
    until = time.monotonic() + timeout_s
    while not written and time.monotonic() < until:
        time.sleep(0.001)
