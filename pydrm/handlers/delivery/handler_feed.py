"""
`HandlerFeed`: passes the messages of one run of a custom handler to callbacks; see `Hold.deliverer`.

    Rule 1.  A call runs its callback in the caller's task if no other is ahead of it. Otherwise it waits in a queue,
             which one task empties. Neither costs an iteration of a busy event loop for each message.
    Rule 2.  An unhandled message ends in CancelledError, because an SDK logs an `Exception` and then acknowledges.
    Rule 3.  A release waits for the running callback, and no other begins until it has cancelled the handler. They then
             continue, because the handler's `finally` may wait for the SDK's queue.
    Rule 4.  From then on, a callback that is overdue or would be retried ends the delivery. So does a cancelled call
             that is `redelivered`, because the acknowledgement of a later message may cover it.
    Rule 5.  For the same reason, the handler restarts if another task's `redelivered` call would overtake a cancelled
             one. The cancelled task itself may continue: it knows of the gap, and has chosen to retry or to skip.
    Rule 6.  The handler also restarts if too many `redelivered` calls wait. In both cases it closes before the calls
             raise, because an SDK that is still connected may tell the server to discard their messages.
    Rule 7.  A callback that outlives the lease doesn't end the process, but the handler, a sender or a reconnector
             does. So once the delivery has ended, the run waits for a callback's thread in place of the caller, which
             may be the handler and has a client to close.
    Rule 8.  With `overlap`, this holder owes what was sent before the next one connected. The SDK's buffer is hidden,
             but a handler that is behind calls again at once. So a move waits until there are pauses between the calls.
    Rule 9.  A call whose message is in the `RetryBuffer` waits for it, because the handler may acknowledge afterwards.
             But if the handler makes one call at a time, that keeps it from reading and answering pings. So unless
             calls have overlapped, the first one returns after `READER_WAIT_S`, and later ones at once.
    Rule 10. Only a later message shows that one is bad, and its reader may be among the waiting calls. So the oldest
             returns after `OUTAGE_PATIENCE_S`, unless its callback has `on_error="retry"`. A handler that may note its
             first position also waits that long, because the position would pass the message.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from math import inf
from typing import Any

import attrs

from pydrm.agent.handles.app_code.exceptions import is_from_pydrm
from pydrm.agent.handles.app_code.run import CURRENT_CALL, CURRENT_HOLD, CURRENT_RUN
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.message import Message
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.outcomes.work_record import CALLBACK_SCOPES
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.handles.work.feed import Deliver, Feed
from pydrm.agent.handles.work.replay import Replay, replay_of_handler
from pydrm.errors import Fenced, HandlerError, Permanent, Reconnect
from pydrm.handlers.delivery.app_errors import for_handle
from pydrm.handlers.delivery.call_queue import REDELIVERED_MAX, WAITING_MAX, CallQueue, HandlerMessage, calling_task
from pydrm.handlers.delivery.callbacks import Callback, Callbacks, Retried
from pydrm.handlers.delivery.calling import Buffered, CallbackFailed, MessageCall
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.live_feeds import OUTAGE_PATIENCE_S
from pydrm.handlers.delivery.positions import is_position
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

LOG_INTERVAL_S = 60.0

# Servers usually wait 20 s for a pong. Slack repeats an event after 3 s, which shows that calls overlap (rule 9).
READER_WAIT_S = 8.0

# Roughly the memory of a waiting call with its task, which is several times that of a small message.
_CALL_BYTES = 4500

# The fraction of the close timeout for which unhandled calls wait for the handler to close (rule 6). The rest is for
# an SDK that cannot close until they have ended.
CLOSE_FIRST_PART = 0.75

# A handler has caught up once callbacks take less than this fraction of a period of at least `_SAMPLE_S` (rule 8). One
# that is behind pauses too, but only to parse a message or to switch threads.
_BUSY_PART_MAX = 0.75
_SAMPLE_S = 0.01

# Identifies the call whose callback the current code is part of.
_INSIDE: ContextVar[object] = ContextVar("pydrm_delivering", default=None)


class HandlerFeed(Feed):
    """It also stands for the handler's connection, as a `MessageConnection`."""

    HAS_HANDLER = True

    def __init__(self, callbacks: Callbacks, counts: Counts, context: HoldContext, handle: Handle) -> None:
        self._error: Exception | None = None
        self.state: dict[str, Any] | None = None
        self._worker: asyncio.Task[None] | None = None
        self._callbacks = callbacks
        self._counts = counts
        self._context = context
        self._hold = context.hold
        self._handle = handle
        self._loop = asyncio.get_running_loop()
        self._waiting = CallQueue(context.calls)
        # The call that is being delivered, and the task in which its callback runs.
        self._current: HandlerMessage | None = None
        self._task: asyncio.Task[Any] | None = None

        # The tasks whose last redelivered call was cancelled.
        self._cancelled_callers: set[object] = set()
        # A redelivered message was dropped. Acknowledging a later one would cover it.
        self._has_gap = False
        # The handler is being restarted, and unhandled calls wait for it to close.
        self._closes_first = False

        # A run usually ends in the order `_stopping`, `_may_raise`, `_is_closed`, `_is_joining`. When a callback's
        # error ends it, `_is_closed` may come first. With `_closes_first`, `_may_raise` waits for the handler.
        #
        # The handler has been cancelled, or has exited.
        self._stopping = asyncio.Event()
        # Unhandled calls may raise. A handler that got CancelledError before its cancellation would seem to have a bug.
        self._may_raise = False
        # The calls that wait for that. An `Event` takes quadratic time if an SDK cancels thousands of its waiters.
        self._held_back: list[asyncio.Future[None]] = []
        # No further callback starts in this run.
        self._is_closed = False
        # We cancelled the task of the running callback, and must undo that when it returns.
        self._has_interrupted = False
        # The handler and the tasks beside it have ended, and the run only waits for the last callback.
        self._is_joining = False
        # The threads of that callback, if its caller no longer waits for them.
        self._threads: Sequence[Future[Any]] = ()
        # The tasks that are inside a sender or a reconnector.
        self._in_handler_code: list[asyncio.Task[Any] | None] = []

        # What the calls have shown about the handler, and the outcomes for which some of them wait, oldest first.
        self._has_overlapped = False
        self._blocks_reader = False
        self._awaited: OrderedDict[asyncio.Future[bool], None] = OrderedDict()

        # Some messages are not redelivered.
        self._can_lose = False
        # How many calls have begun, and the total duration of those that have ended.
        self._begun = 0
        self._busy_s = 0.0
        # The value of `_begun` at the start of an overlapping move, until the handler has caught up.
        self._behind_since: int | None = None

        # How many messages this run has lost, and when that was last logged.
        self._lost = 0
        self._logged_at = -inf

        if self._context.closing.stops_messages:
            self.stop()

    # --- `Feed` ------------------------------------------------------------------------------------------------------

    @property
    def replay(self) -> Replay:
        context = self._context
        return replay_of_handler(
            is_redelivered=not self._can_lose,
            has_position=is_position(context.position.peek()),
            expects_position=context.position.was_read or context.position.is_from_app,
        )

    def keeps(self, message: Message) -> bool:
        is_redelivered = self._current is not None and self._current.redelivered
        return is_redelivered or self.replay is Replay.BY_HANDLER

    @property
    def error(self) -> Exception | None:
        return self._error

    @property
    def worker(self) -> asyncio.Task[None] | None:
        return self._worker

    @property
    def is_stopping(self) -> bool:
        return self._stopping.is_set()

    @property
    def unsaved(self) -> range:
        if self._is_closed or not self._can_lose:
            return range(0)
        return range(self._begun - (self._current is not None), self._begun + len(self._waiting))

    @property
    def call_bytes(self) -> int:
        return _CALL_BYTES if self._has_overlapped else 0

    def deliverer(self, name: str | Callable[..., object], redelivered: bool) -> Deliver:
        name = self._callbacks.name_for(name)
        callback = callback_for(self._callbacks, self._context, name, redelivered)
        takes_lists = isinstance(callback, Retried) and callback.batch is not None and callback.batch.size_max > 1
        if takes_lists and self._callbacks.note_deliverer(name):
            logger.warning(
                "callback %r has batch=, but hold.deliverer passes it lists of one message; to store many rows at "
                "once, call deliver(rows) with a list, and use a callback without batch=",
                name,
                extra=event("resource.remark", log_fields(self._context)),
            )
        if not redelivered:
            self._can_lose = True

        # A real coroutine function, because SDKs check that to decide whether to await it.
        async def deliver(data: Any) -> None:
            caller = calling_task() if redelivered else None
            delivering = self._deliver(callback, data, redelivered, caller)
            if asyncio.get_running_loop() is self._loop:
                await delivering
            else:
                await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(delivering, self._loop))

        return deliver

    async def run_handler_code[T](self, work: Awaitable[T]) -> T:
        task = asyncio.current_task()
        self._in_handler_code.append(task)
        try:
            return await work
        finally:
            self._in_handler_code.remove(task)
            self._exempt_if_only_callback_remains()

    def adopt_threads(self, jobs: Sequence[Future[Any]]) -> bool:
        task = asyncio.current_task()
        belong_to_callback = task is self._task and task not in self._in_handler_code
        if self._is_closed and belong_to_callback:
            self._threads = jobs
            return True
        return False

    def read_on(self) -> None:
        if not self._has_overlapped:
            self._blocks_reader = True
            for outcome in self._awaited:
                if not outcome.done():
                    outcome.set_result(True)

    async def wait_for_pause(self, deadline: float) -> None:
        now = self._counts.now
        is_quiet = self._is_idle and now() - self._context.calls.callback_ended_at >= _SAMPLE_S
        if is_quiet or not self._can_lose:
            return
        self._behind_since = self._begun
        while now() < deadline and not (self.is_stopping or self._context.inbox.is_retrying):
            began_at = now()
            busy_before_s = self._busy_s
            await self._context.clock.sleep(_SAMPLE_S)
            if not await self._context.calls.until(lambda: self._is_idle, deadline - now()):
                return
            if self._busy_s - busy_before_s < _BUSY_PART_MAX * (now() - began_at):
                self._behind_since = None
                return

    def stop(self, callback_s: float = 0.0) -> None:
        if self.is_stopping:
            return
        self._stopping.set()
        self._context.inbox.cleans_up()
        if self._closes_first:
            self._loop.call_later(CLOSE_FIRST_PART * self._handle.close_timeout_s, self._close_if_overdue)
        else:
            self._let_calls_raise()
        if not self._is_closed:
            running_call = self._current if self._context.calls.is_running else None
            self._handle.spawn(self._drop_all_if_stuck(running_call, callback_s))

    async def finish_calls(self, timeout_s: float) -> None:
        self._stopping.set()
        self._context.inbox.cleans_up()
        self._let_calls_raise()
        try:
            await asyncio.sleep(0)  # the SDK may have just created a task for a message
            await self._context.calls.until(lambda: self._is_closed or self._is_idle, timeout_s)
        finally:
            self.close()

    def close(self) -> None:
        self._stopping.set()
        self._let_calls_raise()
        self._drop_all()

    async def join(self) -> None:
        self._is_joining = True
        self._exempt_if_only_callback_remains()
        cancelled: asyncio.CancelledError | None = None
        while self._current is not None:
            try:
                await self._context.calls.until(lambda: self._current is None, self._context.calls.patience_s)
            except asyncio.CancelledError as error:
                cancelled = error
        try:
            await self._context.wait_for_threads(self._threads)
        finally:
            # The next run has the same fencing token, and a sender that ends late must not exempt it.
            self._is_joining = False
            if not all(job.done() for job in self._threads):
                logger.error(
                    "a thread of on_message is still running after the lease has ended, and is no longer waited for",
                    extra=event("resource.left_running", log_fields(self._context)),
                )
        if cancelled is not None:
            raise cancelled

    # --- `MessageConnection` -----------------------------------------------------------------------------------------

    def reconnect(self, why: str) -> None:
        self._end_run(FailedAttempt("", scope=None).attach(Reconnect(self._context.redactor.redact(why))))

    def fail(self, error: HandlerError) -> None:
        self._end_run(for_handle(self._context, error))

    # --- one message -------------------------------------------------------------------------------------------------

    @property
    def _is_idle(self) -> bool:
        return self._current is None and not self._waiting

    @property
    def _is_paused(self) -> bool:
        """Whether a release or a restart is about to cancel the handler. No callback begins until then (rule 3)."""
        return self._context.closing.stops_messages and not self.is_stopping

    @property
    def _is_inside_callback(self) -> bool:
        """Whether the calling code is the running callback, or a task that this has started."""
        return self._current is not None and _INSIDE.get() is self._current.is_handled

    async def _deliver(self, callback: Callback, data: Any, redelivered: bool, caller: object) -> None:
        """Return once the message is handled, skipped or buffered. Otherwise raise CancelledError."""
        if self._is_inside_callback and asyncio.current_task() is not self._task:
            # An eager task starts within the callback that creates it, even if that is about to return.
            await asyncio.sleep(0)
        if self._is_inside_callback:
            if asyncio.current_task() is not self._task:
                # It may be a task of the SDK that the callback has started, which would acknowledge after an error.
                self._count_lost(1, overflows=False)
            raise Permanent("a callback cannot deliver a message, because that would wait for the callback itself")

        message = Message(data, self._hold, connection=self)
        one = HandlerMessage(callback, message, redelivered, caller, self._loop.create_future())
        if self._awaited or self._current is not None:
            self._has_overlapped = True
        if self._is_closed:
            self._drop([one])
        elif self._is_idle and not self._is_paused:
            await self._call(one)
        else:
            self._enqueue(one)

        try:
            if await one.is_handled and (one.outcome is None or await self._wait_for_buffered(one.outcome, callback)):
                return
        except asyncio.CancelledError:
            # Any other message is still delivered, because nobody would send it again.
            is_waiting = not one.is_settled and one is not self._current
            if redelivered and is_waiting:
                self._withdraw(one)
            raise
        has_overflowed = not (self._is_closed or redelivered)
        if not (has_overflowed or self._may_raise):
            released = self._loop.create_future()
            self._held_back.append(released)
            await released
        raise asyncio.CancelledError("the message was not handled")

    async def _wait_for_buffered(self, outcome: asyncio.Future[bool], callback: Callback) -> bool:
        """Return False if the message is lost or the handler stops first, so that the call must raise (rule 9)."""
        if self._blocks_reader and not self._has_overlapped:
            return True
        if self._may_raise and not outcome.done():
            return False
        self._awaited[outcome] = None
        try:
            await asyncio.wait({outcome}, timeout=READER_WAIT_S)
            if self._has_overlapped or self.replay.waits:
                await self._wait_patiently(outcome, callback)
        finally:
            del self._awaited[outcome]
        if outcome.done():
            return outcome.result()
        self._blocks_reader = True
        return True

    async def _wait_patiently(self, outcome: asyncio.Future[bool], callback: Callback) -> None:
        """Wait for *outcome*, or until its call has long been the oldest that waits (rule 10)."""
        may_give_up = isinstance(callback, Retried) and callback.is_default
        is_last_wait = False
        while not (outcome.done() or is_last_wait):
            is_last_wait = may_give_up and next(iter(self._awaited)) is outcome
            await asyncio.wait({outcome}, timeout=OUTAGE_PATIENCE_S)

    def _enqueue(self, one: HandlerMessage) -> None:
        if overflow := self._waiting.append(one):
            self._drop(overflow, overflows=True)
        is_ending = self._closes_first or self.is_stopping
        if self._waiting.is_flooded and not is_ending:
            why = f"more than {REDELIVERED_MAX} messages are waiting for the callback"
            logger.warning(
                "%s; restarting the handler, so that the server repeats them. Set the client's prefetch, or another "
                "limit on unacknowledged messages",
                why,
                extra=event("message.overflow", log_fields(self._context)),
            )
            self._restart_for_redelivery(why)
        self._start_worker()

    def _start_worker(self) -> None:
        if self._current is not None or not self._waiting:
            return
        if self._worker is None or self._worker.done():
            self._worker = self._handle.spawn(self._empty_queue())

    async def _empty_queue(self) -> None:
        while self._waiting and self._current is None:
            if self._is_paused:
                await self._stopping.wait()
                continue
            one = self._waiting.take()
            if one.is_settled:
                # A cancelled call keeps its place, because the calls ahead of it don't overtake it.
                self._cancelled_callers.add(one.caller)
            else:
                await self._call(one)
        self._context.calls.notify()

    async def _call(self, one: HandlerMessage) -> None:
        """Deliver *one* in the current task, and settle it."""
        if one.redelivered and not self._check_order(one):
            self._drop([one])
            return
        task = asyncio.current_task(self._loop)
        assert task is not None
        cancellations = task.cancelling()
        self._current = one
        self._task = task
        self._waiting.call_begins()
        self._begun += 1
        began_at = self._counts.now()
        self._context.attempts.meter.record(began_at)
        outer_context = _enter_callback(self._context, one)
        try:
            await self._run_callback(one)
        except asyncio.CancelledError:
            # If only we have cancelled the task, the caller raises together with the other unhandled calls.
            if not self._has_interrupted or task.cancelling() > cancellations + 1:
                raise
        finally:
            if self._has_interrupted and task.cancelling() > cancellations:
                task.uncancel()
            self._current = None
            self._task = None
            self._busy_s += self._counts.now() - began_at
            _leave_callback(one, outer_context)
            if not one.is_settled:
                self._withdraw(one)
                if one.redelivered:
                    self._cancelled_callers.add(one.caller)
            self._start_worker()
            self._context.calls.notify()

    def _check_order(self, one: HandlerMessage) -> bool:
        """Return whether *one* may begin. Restart the handler if it would overtake a cancelled call (rule 5)."""
        self._cancelled_callers.discard(one.caller)
        if self._cancelled_callers and not self._has_gap:
            self._has_gap = True
            self._restart_for_redelivery("a call of deliver was cancelled, so the server must repeat its message")
        return not self._has_gap

    async def _run_callback(self, one: HandlerMessage) -> None:
        attempts = self._context.attempts
        try:
            await MessageCall(
                one.callback, one.message, self._context, self._counts, logger, let_through=(Reconnect,), continues=True
            ).run()
            attempts.worked(CALLBACK_SCOPES)
        except Buffered as buffered:
            one.outcome = buffered.calls[0].outcome
        except CallbackFailed as failed:
            if failed.attempt.raised is Permanent:
                attempts.worked(CALLBACK_SCOPES)
        except Fenced as error:
            self._abort(error)
        except Reconnect as error:
            if is_from_pydrm(error):
                one.settle(is_handled=False)  # its reply has failed, and that is counted
            self._abort(for_handle(self._context, error))
        one.settle(is_handled=True)

    # --- ending the run ----------------------------------------------------------------------------------------------

    def _abort(self, error: Exception) -> None:
        """Drop all messages and stop the handler, because the current call has ended with *error*."""
        self._task = None  # it needs no interruption
        self._end_run(error)
        self._drop_all()

    def _restart_for_redelivery(self, why: str) -> None:
        """Restart the handler so that the server repeats what is unhandled. It closes before calls raise (rule 6)."""
        if not self.is_stopping:
            self._closes_first = True
            self.reconnect(why)

    def _end_run(self, error: Exception) -> None:
        """Stop the handler with *error*."""
        if self._context.inbox.feed is not self:
            return  # this run has ended
        if self._error is None:
            self._error = error
            if not self.is_stopping:
                self._handle.stop_run()
        elif isinstance(self._error, Reconnect) and not isinstance(error, Reconnect):
            self._error = error  # a reconnect must not hide a failure

    def _close_if_overdue(self) -> None:
        """End all calls if the handler is still closing, because it may be waiting for them."""
        if not self._may_raise:
            self.close()

    async def _drop_all_if_stuck(self, running_call: HandlerMessage | None, callback_s: float) -> None:
        """End the delivery once a callback would be retried, or if *running_call* outlasts *callback_s* (rule 4)."""
        calls, inbox = self._context.calls, self._context.inbox
        is_in_time = True
        if running_call is not None:
            is_in_time = await calls.until(lambda: running_call.is_settled or inbox.is_retrying, callback_s)
        if is_in_time:
            await calls.until(lambda: inbox.is_retrying, calls.patience_s)
        self._drop_all()

    def _exempt_if_only_callback_remains(self) -> None:
        """Keep a lost lease from ending the process, once none of the handler's code is running (rule 7)."""
        if self._is_joining and not self._in_handler_code:
            self._context.lease.exempt()

    # --- unhandled messages ------------------------------------------------------------------------------------------

    def _let_calls_raise(self) -> None:
        self._may_raise = True
        for released in self._held_back:
            if not released.done():
                released.set_result(None)
        self._held_back.clear()
        for outcome in self._awaited:
            if not outcome.done():
                outcome.set_result(False)

    def _withdraw(self, one: HandlerMessage) -> None:
        """Drop *one*, because its caller was cancelled."""
        self._drop([one])
        if one.redelivered and self.is_stopping:
            self._drop_all()

    def _drop_all(self) -> None:
        """Drop the current message and all later ones, and cancel the running callback. Idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        self._logged_at = -inf  # the run's total is always logged
        calls = [self._current, *self._waiting.take_all()]
        self._drop([one for one in calls if one is not None and not one.is_settled])
        if self._task is not None:
            self._has_interrupted = self._task.cancel()
        self._warn_if_behind()

    def _warn_if_behind(self) -> None:
        """Log that an overlapping move has ended before the handler had read everything (rule 8)."""
        if self._behind_since is None:
            return
        # A single long callback that no message has followed is no sign of a backlog.
        if self._begun > self._behind_since or self._lost:
            logger.warning(
                "the handler had not caught up when the resource moved, so messages that it had not read may be "
                "lost; dropped in this run: at least %d",
                self._lost,
                extra=event("callback.abandoned", log_fields(self._context)),
            )

    def _drop(self, calls: list[HandlerMessage], *, overflows: bool = False) -> None:
        """Settle *calls* as unhandled, and count those that are lost."""
        for one in calls:
            one.settle(is_handled=False)
        self._context.calls.notify()
        lost = sum(not one.redelivered for one in calls)
        if lost:
            self._count_lost(lost, overflows=overflows)

    def _count_lost(self, lost: int, *, overflows: bool) -> None:
        """Count *lost* messages, and log the run's total at most once per `LOG_INTERVAL_S`."""
        self._lost += lost
        if overflows:
            self._counts.overflowed_messages += lost
            name = "message.overflow"
            why = f"at least {WAITING_MAX} are waiting for the callback"
        else:
            self._counts.dropped_messages += lost
            self._context.inbox.messages_lost(lost)
            name = "callback.abandoned"
            why = "the handler has stopped, or its call was cancelled or rejected"
        now = self._counts.now()
        if now - self._logged_at >= LOG_INTERVAL_S:
            self._logged_at = now
            extra = event(name, log_fields(self._context))
            logger.warning("messages are lost, because %s; dropped in this run: %d", why, self._lost, extra=extra)


def callback_for(callbacks: Callbacks, context: HoldContext, name: str, redelivered: bool) -> Callback:
    """Return the callback *name*. Raises as `Hold.deliverer` does."""
    callback = callbacks.named_by(context, name) if isinstance(name, str) else None
    if callback is None:
        raise Permanent(f"deliverer needs the name of an on_message callback, not {name!r}")
    if redelivered and not isinstance(callback, Retried):
        raise Permanent(
            f'redelivered=True needs the callback {name!r} without on_error="skip"; '
            "otherwise a message on which it fails would be acknowledged"
        )
    if redelivered and isinstance(callback, Retried):
        return attrs.evolve(callback, is_default=False)
    return callback


def _enter_callback(context: HoldContext, one: HandlerMessage) -> tuple[Any, ...]:
    """Set the context variables for the callback of *one*, and return their previous values."""
    run = CURRENT_RUN.get()
    previous = (CURRENT_HOLD.get(), CURRENT_CALL.get(), run, _INSIDE.get())
    CURRENT_HOLD.set(context)
    # The caller may be a `close` hook, whose threads are exempt from the lease check.
    CURRENT_CALL.set(None)
    # The callback's tasks belong to the app. But it may call the SDK, whose connections must remain guarded.
    guards_ports = run is not None and run.ports and run.context is not None
    if not guards_ports:
        CURRENT_RUN.set(None)
    _INSIDE.set(one.is_handled)
    return previous


def _leave_callback(one: HandlerMessage, previous: tuple[Any, ...]) -> None:
    """Restore the context variables, unless the garbage collector is closing the call from another context."""
    if _INSIDE.get() is one.is_handled:
        context, hook, run, outer_call = previous
        CURRENT_HOLD.set(context)
        CURRENT_CALL.set(hook)
        CURRENT_RUN.set(run)
        _INSIDE.set(outer_call)
