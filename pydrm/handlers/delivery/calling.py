"""
`MessageCall`: passes one message, or one batch, to its callback. Every kind uses it.

`attempt` makes one call, and `run` is the loop around it. After a failure, `after_failure` decides what follows.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn, assert_never

import attrs
import msgspec

from pydrm.agent.handles.bugs import log_bug
from pydrm.agent.handles.exceptions import leaves, raised_by_app
from pydrm.agent.handles.failure import FailedAttempt
from pydrm.agent.handles.feed import NO_FEED
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.message import Message
from pydrm.agent.handles.run import is_failure, restore_cancellations
from pydrm.agent.handles.running_work import NotCalled, lost_sends
from pydrm.agent.handles.work_record import CALLBACK_SCOPES
from pydrm.core.state.records.failures import Scope
from pydrm.errors import ClusterRefused, Fenced, Reconnect, Temporary, Unavailable
from pydrm.handlers.delivery.after_failure import Facts, Next, next_step
from pydrm.handlers.delivery.batches import Batch
from pydrm.handlers.delivery.callbacks import Callback, OnError, Retried, name_of
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.failed_call import FailedCall
from pydrm.handlers.delivery.live_feeds import time_left_s
from pydrm.handlers.delivery.retries import Retries, why_dropped

# Turns what was received into a new value for `Message.data`.
Decode = Callable[[Any], Any]

# Stands for the task's count of cancellations after a real one, so that the count is left as it is.
_CANCELLED = sys.maxsize

_SKIPS = 'to retry failed messages, register the callback without on_error="skip"'
_DROPPED = "those received after it are dropped, unless the server sends them again"


class CallbackFailed(Exception):
    """A callback raised an exception, which has already been counted and logged. `attempt` describes it."""

    def __init__(self, attempt: FailedAttempt) -> None:
        super().__init__()
        self.attempt = attempt


class RetriesEnded(Reconnect):
    """`reconnect` has ended the retries of a message whose connection is lost. It has not been counted."""


def _any_message(message: Message) -> str:
    return "the message"


class MessageCall(msgspec.Struct):
    """
    Attributes:
        callback: If None, only the hold is checked.
        message: It must already be decoded, because the hold is checked right before the call. Decoding a large message
            takes milliseconds, and if the process is frozen meanwhile, another node may take over the resource.
        describe: Names a message in the logs and the status, without its content. Only called after a failure.
        let_through: Exception types that propagate unchanged, without being counted or logged. For a callback that is
            retried, this only applies to Reconnect, and with `on_error="retry"` not if that is in a group.
        decode, received: Before a retry, `decode(received)` replaces the data of *message*, which the failed call may
            have changed. They are separate, so that a message needs no closure.
        batch: The callback gets the oldest messages of this, of which *message* is the first. The caller counts them
            as received. Those that remain after `run` need another `MessageCall`.
        consequence: The effect of a failure, for the logs, if the callback isn't retried.
        continues: Whether another callback has just received the same message. It is then delivered during a release,
            too, because the next holder would repeat it for both. The caller counts it, and records its success.
        is_requested_again: Whether the caller repeats its request after a failure. A `Temporary` with a delay then asks
            for that, as a 429 does, and isn't counted.
        result: What the callback has returned.
        has_failed: Whether an earlier attempt has.
    """

    callback: Callback | None
    message: Message
    counts: Counts
    logger: logging.Logger
    describe: Callable[[Any], str] = _any_message
    let_through: tuple[type[Exception], ...] = ()
    decode: Decode | None = None
    received: object = None
    batch: Batch[Any, Any] | None = None
    consequence: str = ""
    continues: bool = False
    is_requested_again: bool = False
    result: Any = None
    has_failed: bool = False

    async def run(self) -> Any:
        """
        Call the callback until the message is handled or skipped. Return its result, or None after Permanent.

        This first waits for a turn if callbacks have kept the event loop busy, so the caller must already account for
        the message in case it is cancelled.

        Note the checkpoint when this returns, before the next `await`. A graceful release waits for the running
        callback and cancels the handler at that `await`. From then on, this only waits to be cancelled, unless the
        feed is draining.

        Raises:
            Fenced: The hold has ended; the callback was not called, or not called again.
            CallbackFailed: The callback raised an error, and is not retried, or no longer.
            Reconnect: The connection must be replaced.
        """
        hold = self.message.hold
        retries: Retries | None = None
        try:
            while (failed := await self.attempt(retries is not None)) is not None:
                facts = self.facts(failed)
                step = next_step(facts)
                if step is Next.SPLIT:
                    continue  # the error is logged once the bad message has been found
                if step in (Next.RECONNECT, Next.END_RETRIES, Next.RETRY):
                    self._drop_if_live(failed, facts, retries)
                if step is not Next.RETRY:
                    self.conclude(failed, step)
                    return None
                assert isinstance(self.callback, Retried)
                retries = retries or Retries(self.callback, hold, failed.subject, self.logger)
                await retries.wait(failed)
                if not facts.is_kept and facts.replay.loses:
                    hold._calls.feed.report_gap()
            return self.result
        except Fenced, asyncio.CancelledError:
            if retries is not None:
                retries.abandon()
            raise
        finally:
            if retries is not None:
                retries.close()

    async def attempt(self, is_retry: bool = False) -> FailedCall | None:
        """Call the callback once, and return its failure, if any. Raises Fenced, or an error of `let_through`."""
        callback, counts, hold = self.callback, self.counts, self.message.hold
        running = hold._calls
        if callback is None:
            drop_if_fenced(hold, counts)
            hold._attempts.received(counts.now())
            hold._attempts.worked(CALLBACK_SCOPES)
            return None

        # When callbacks have kept the event loop busy, this one waits for a turn. That must precede the checks of the
        # release and the lease, and must never come between a callback and its checkpoint.
        now = counts.now()
        if now >= counts.turns.ends_at:
            now = await counts.turns.wait(running, hold.resource.id, now, running.callback_ended_at)
        if running.is_closing and not self._starts_during_close(is_retry):
            await until_cancelled()

        # Decoding takes time, so it belongs in the turn, and before the check of the lease.
        if self.has_failed:
            self._restore_data()
        elif self.batch is None and not self.continues:
            hold._attempts.received(now)
        # When the connection is lost and `reconnect` was called, a retry gets this one more chance.
        is_last = is_retry and running.feed.ends_retries
        # Setting the variable is a large part of a message's cost, so a list that is still empty is used again.
        lost = lost_sends.get()
        if lost is None or lost:
            lost_sends.set(lost := [])

        # Check as late as possible: a process frozen after this check resumes with a stale fencing token.
        hold.call_begins()
        if not hold.valid:
            hold.call_ends()
            raise _late(hold, counts)
        cancellations = running.begin(now)
        try:
            if self.batch is not None:
                await self.batch.call()
            else:
                self.result = await (callback.function if type(callback) is Retried else callback)(self.message)
            if counts.failure_log.failing:
                counts.failure_log.succeeded(hold, name_of(callback))
            if not self.continues:
                hold._attempts.worked(CALLBACK_SCOPES)
            return None
        except NotCalled:
            raise _late(hold, counts) from None
        except BaseException as error:
            if not is_failure(hold, "a callback", error, cancellations):
                cancellations = _CANCELLED
                raise
            if isinstance(error, self._propagated_types):
                _describe_propagated(error)
                raise
            self._raise_from_group(error)
            return self._failure(error, has_lost_send=_is_from_lost_send(error, hold, lost), is_last=is_last)
        finally:
            if running.callback_task is not None and running.callback_task.cancelling() > cancellations:
                restore_cancellations(hold, cancellations)
            now = counts.now()
            counts.callback_seconds.record(now - running.callback_began_at)
            running.end(now)
            hold.call_ends()

    def facts(self, failed: FailedCall) -> Facts:
        """Return what `next_step` needs to know about the attempt that has *failed*."""
        feed = self.message.hold._calls.feed
        return Facts(
            on_error=self._on_error,
            replay=feed.replay,
            is_kept=feed.keeps(self.message),
            is_custom_kind=feed.HAS_HANDLER,
            is_batch=self.batch is not None,
            is_alone=failed.is_alone,
            is_permanent=failed.is_permanent,
            can_skip=not isinstance(self.callback, Retried) or self.callback.can_skip,
            has_lost_send=failed.has_lost_send,
            can_reconnect=Reconnect in self.let_through,
            is_last=failed.is_last,
        )

    def conclude(self, failed: FailedCall, step: Next) -> None:
        """Take a *step* after which the message gets no further call. Return if it is skipped, or else raise."""
        subject = failed.subject
        match step:
            case Next.GIVE_UP:
                if not self.is_requested_again or failed.attempt.delay_s is None:
                    self.counts.callback_failures += 1
                failed.log(self.consequence or f"{subject} is not redelivered ({_SKIPS})")
                if failed.is_permanent:
                    self._record_skip()
                else:
                    failed.record()
            case Next.SKIP:
                self.counts.callback_failures += 1
                failed.log(f"{subject} is skipped, because the error is permanent")
                self._record_skip()
                return
            case Next.REQUEST_AGAIN:
                self.counts.callback_failures += 1
                failed.log(f"{subject} cannot be skipped, so it is requested again")
            case Next.DROP_UNANSWERED:
                failed.drop("its connection is lost")
            case Next.RECONNECT:
                if self.batch is None:  # a batch is counted with its queue
                    self.counts.callback_failures += 1
                failed.log(f"its connection is lost, so {subject} and {_DROPPED}")
                raise Reconnect("a callback cannot send on a lost connection")
            case Next.END_RETRIES:
                failed.log(f"its connection is lost and reconnect was called, so {subject} and {_DROPPED}")
                raise RetriesEnded("the connection was lost while a message was being retried")
            case Next.SPLIT | Next.RETRY:
                raise AssertionError(f"{step} leads to another call")
            case _:
                assert_never(step)
        raise CallbackFailed(failed.attempt)

    def _drop_if_live(self, failed: FailedCall, facts: Facts, retries: Retries | None) -> None:
        """Raise CallbackFailed if a live message is given up, for the sake of those behind it."""
        if facts.on_error is not None or facts.is_kept:
            return
        hold, waited_s = self.message.hold, 0.0 if retries is None else retries.waited_s
        failed.decision = attrs.evolve(failed.decision, min_s=min(failed.decision.min_s, time_left_s(waited_s)))
        has_worked = (hold.resource.id, failed.name) not in self.counts.failure_log.failing
        drop = why_dropped(
            hold, failed.error, failed.attempt, waited_s=waited_s, follows_success=has_worked, is_last=facts.is_last
        )
        if drop is not None:
            failed.drop(drop.value)
            raise CallbackFailed(failed.attempt)

    @property
    def _on_error(self) -> OnError | None:
        if not isinstance(self.callback, Retried):
            return "skip"
        return None if self.callback.is_default else "retry"

    def _starts_during_close(self, is_retry: bool) -> bool:
        """Return whether a call may start although its resource is being released."""
        # The next holder does the retries.
        if is_retry:
            return False
        # A message is still owed as part of a drain, or if another callback has already received it.
        running = self.message.hold._calls
        return not running.stops_messages or self.continues or running.is_draining

    def _restore_data(self) -> None:
        """Undo a failed call's changes. Each message stays the same object, by which an app may know it."""
        if self.decode is None:
            return
        for received, message in [(self.received, self.message)] if self.batch is None else self.batch.called():
            # The stack is deeper than at first. JSON that was just within the recursion limit must not end the feed.
            with suppress(ValueError, RecursionError):
                object.__setattr__(message, "data", self.decode(received))

    @property
    def _propagated_types(self) -> tuple[type[Exception], ...]:
        if self._on_error == "skip":
            return self.let_through
        return (Reconnect,) if Reconnect in self.let_through else ()

    def _raise_from_group(self, error: BaseException) -> None:
        """If *error* is a group, raise the member that `let_through` applies to, if any."""
        # With `on_error="retry"`, a group is retried instead, because it has cancelled its other tasks.
        if self._on_error == "retry" or (member := _in_group(error, self._propagated_types)) is None:
            return
        if self._on_error == "skip":
            log_bug(self.message.hold, "a callback", error)
        _describe_propagated(member)
        raise member from None

    def _failure(self, error: BaseException, *, has_lost_send: bool, is_last: bool) -> FailedCall:
        """Count the *error* of the latest attempt, and describe it."""
        assert self.callback is not None
        hold = self.message.hold
        self.has_failed = True
        hold._attempts.callback_failed()
        is_halved = self.batch is not None and self.batch.halve()
        return FailedCall(
            hold,
            name_of(self.callback),
            self.describe(self.message),
            error,
            self.counts,
            self.logger,
            is_alone=not is_halved,
            has_lost_send=has_lost_send,
            is_last=is_last,
        )

    def _record_skip(self) -> None:
        if not self.continues:
            self.message.hold._attempts.worked(CALLBACK_SCOPES)


async def until_cancelled() -> NoReturn:
    while True:
        await asyncio.Event().wait()


def drop_if_fenced(hold: Hold, counts: Counts) -> None:
    """If *hold* has ended, count a dropped message and raise Fenced."""
    if not hold.valid:
        raise _late(hold, counts)


def _late(hold: Hold, counts: Counts) -> Fenced:
    """Count a message as dropped, unless its feed accounts for it. Return the error."""
    if hold._calls.feed is NO_FEED:
        counts.dropped_messages += 1
    return Fenced(f"a message for resource {hold.resource.id!r} arrived after token {hold.token} expired")


def _in_group(error: BaseException, types: tuple[type[Exception], ...]) -> BaseException | None:
    """Find an exception of one of *types* in the group *error*: the application's own, or else a retryable one."""
    if not isinstance(error, ExceptionGroup) or (group := error.subgroup(types)) is None:
        return None
    # Without any other error, no `Temporary` merely follows from one, and ignoring it would drop the message.
    is_alone = all(isinstance(one, types) for one in leaves(error))
    retried = (Unavailable, Temporary) if is_alone else Unavailable
    return raised_by_app(group) or next((one for one in leaves(group) if isinstance(one, retried)), None)


def _describe_propagated(error: BaseException) -> None:
    if isinstance(error, Temporary):
        attrs.evolve(FailedAttempt.in_callback(error), scope=Scope.CALLBACK).attach(error)


def _is_from_lost_send(error: BaseException, hold: Hold, lost: list[tuple[int, Exception]]) -> bool:
    """Return whether *error* results from one of the *lost* sends, on a connection of *hold*."""
    return any(token == hold.token and _is_caused(error, by) for token, by in lost)


def _is_caused(error: BaseException, by: Exception) -> bool:
    """Return whether *error* is or wraps the failed send *by*, which `drm.send` reports with an error of its own."""
    pending: list[BaseException | None] = [error]
    seen = set()
    while pending:
        one = pending.pop()
        if one is by or isinstance(one, ClusterRefused | Unavailable):
            return True
        if one is not None and id(one) not in seen:
            seen.add(id(one))
            pending += [one.__cause__, one.__context__]
            if isinstance(one, ExceptionGroup):
                pending += one.exceptions
    return False
