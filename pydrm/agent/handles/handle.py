"""
`Handle`: one token's handler on this node, from the first try to open until nothing is left of it.

One task runs the kind's handler, and runs it again when it fails. Ending a handle has three steps with a deadline each:
cancel the task; shut its sockets and cancel it again; report it as stuck, and go on waiting. A handle is gone when its
task has ended, and must not be released earlier.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from math import isnan

from pydrm.agent.budgets.limiter import Gate
from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.hooks import HoldHooks
from pydrm.agent.handles.kind import Kind, is_guarded
from pydrm.agent.handles.reconcile import HandleStage
from pydrm.agent.handles.services import CheckpointStore
from pydrm.agent.lease.fence import Fence
from pydrm.agent.reports.backoff import Backoff
from pydrm.agent.reports.truncation import Errors, message_of, shown
from pydrm.core.state.records.assignments import AssignmentKey, Condition
from pydrm.errors import ConfigurationError, Elsewhere, Fenced, Permanent, Reconnect, Temporary
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.handle")

# How long a handler may take to end after its sockets were shut and its task was cancelled again.
CUT_TIMEOUT_S = 0.25

# After this long open, a handler's next failure counts as its first one, and is followed by a short pause.
STABLE_S = 5.0

# The time of the next try is reported only if it is further away: a report costs an entry of the log.
NEXT_TRY_SHOWN_S = 1.0

# How long to wait for another connection if the app has given up `give_up_after` of them in a row soon after the start.
REST_S = 60.0

# How long to wait, after this node gave a resource up, for the cluster to choose another node.
DECISION_S = 1.0

# A resource that has been failing for this long is given up, however few attempts that were: each may take a whole
# timeout. With the longest default timeout, 30 s, it works elsewhere within a minute. It is longer in proportion if
# `give_up_after` is above its default.
FAILING_S = 20.0
_FAILING_TIMES = 10

# If no other node is left to try, it is given up again after twice the time, and at least this often.
FAILING_AGAIN_S = 600.0

# No handler waits for longer, whatever delay it asks for: the delay may come from a third party.
DELAY_MAX_S = 86_400.0


NO_HOOKS = HoldHooks()


class Handle:
    """
    The `HoldOwner` of its hold.

    Attributes:
        checkpoints: Where the handler's checkpoints are saved.
        stage: LIVE or CLOSING.
        condition, detail, next_try_ms: What to report of the handle; see `core.state.records.definitions.Holder`.
        proven: Whether the cluster can forget which nodes gave the resource up; see `reports.proofs`.
        failing_s: For how long it had been failing when it was given up for that; 0 after too many failures.
        errors: Those of the failures since it was last open for `STABLE_S`; None if there were none.
    """

    __slots__ = (
        "_backoff",
        "_clock",
        "_cut",
        "_failing_since",
        "_failures",
        "_fence",
        "_gate",
        "_give_up_after",
        "_hold",
        "_on_change",
        "_on_give_up",
        "_on_gone",
        "_on_open",
        "_opened_at",
        "_overdue",
        "_remark",
        "_short_lived",
        "_task",
        "_timer",
        "checkpoints",
        "condition",
        "detail",
        "errors",
        "failing_s",
        "key",
        "next_try_ms",
        "proven",
        "stage",
        "token",
    )

    def __init__(
        self,
        key: AssignmentKey,
        token: int,
        *,
        fence: Fence,
        clock: Clock,
        backoff: Backoff,
        checkpoints: CheckpointStore,
        give_up_after: int,
        on_change: Callable[[Handle], None],
        on_give_up: Callable[[Handle], None],
        on_open: Callable[[Handle], None] = lambda handle: None,
        on_gone: Callable[[Handle], None] = lambda handle: None,
        gate: Gate | None = None,
        remark: str = "",
    ) -> None:
        self.key = key
        self.token = token
        self.stage = HandleStage.LIVE
        self.condition = Condition.OPENING
        self.detail = ""
        self.next_try_ms = 0
        self.proven = False
        self.errors: Errors | None = None
        self.failing_s = 0
        self._fence = fence
        self._clock = clock
        self._backoff = backoff
        self.checkpoints = checkpoints
        self._give_up_after = give_up_after
        self._on_change = on_change
        self._on_give_up = on_give_up
        self._on_open = on_open
        self._on_gone = on_gone
        self._gate = gate
        self._remark = remark
        self._failures = 0
        self._failing_since: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        # How many connections in a row were given up by the app soon after they had been opened.
        self._short_lived = 0
        self._hold: Hold | None = None
        self._task: asyncio.Task[None] | None = None
        self._opened_at: float | None = None
        self._cut = False
        # Whether the handler took longer than the close timeout, and the next holder waits.
        self._overdue = False

    @property
    def settled(self) -> bool:
        """Whether the first try to open is over, with success or not."""
        return self.condition.settled

    @property
    def hold(self) -> Hold | None:
        """The hold that the handler has; None before its first run, and when the handle is gone."""
        return self._hold

    @property
    def valid(self) -> bool:
        """Whether the handle is not closing and its hold is valid right now."""
        return self._hold is not None and self.stage is HandleStage.LIVE and self._hold.valid

    @property
    def stable(self) -> bool:
        """Whether it is open, and has been for `STABLE_S` without a break."""
        return self.condition is Condition.OPEN and self._was_stable()

    @property
    def works_since(self) -> float | None:
        """When it was opened, if it is open and the third party has responded; None otherwise."""
        works = self.condition is Condition.OPEN and self._hold is not None and not self._hold.untested
        return self._opened_at if works else None

    def run_by(self, task: asyncio.Task[None]) -> None:
        """Note the task of `run`. The handle is gone when *task* has ended."""
        self._task = task

    def __call__(self, task: asyncio.Task[None]) -> None:
        """Tell that the handle is gone. It is the callback of its own task, which saves an object for each handle."""
        # Both refer to the handle. Without these cycles a connection is freed now, and not by a late full collection.
        self._task = self._hold = None
        self._stop_timer()
        self._on_gone(self)

    def report(self, condition: Condition, detail: str) -> None:
        """Set the condition that the handler reports. It is ignored once the handle is closing."""
        if condition is Condition.OPEN and self._remark:
            detail = f"{detail}; {self._remark}" if detail else self._remark
        if self.stage is HandleStage.LIVE:
            self._set_condition(condition, detail)
            if condition is Condition.RETRYING:
                self._start_timer()

    def remark(self, detail: str) -> None:
        """Show *detail* with the condition as it is."""
        if self.stage is HandleStage.LIVE:
            self._set_condition(self.condition, detail, self.next_try_ms)

    def note_checkpoint(self, value: bytes, patience_s: float, waiter: Waiter | None) -> None:
        """Have *value* saved; see `Checkpoints.note`."""
        # A handler that was cut may have been anywhere when it noted this, so the checkpoint is not final.
        parting = self.stage is HandleStage.CLOSING and not self._cut
        self.checkpoints.note(self.key, self.token, value, patience_s, waiter, parting=parting)

    async def run(self, kind: Kind, hold: Hold, hooks: HoldHooks = NO_HOOKS, close_timeout_s: float = 1.0) -> None:
        """
        Run the handler, again after each failure, until the handle is closing or the hold is over.

        Args:
            close_timeout_s: How long *hooks* may take when the hold ends.
        """
        self._hold = hold
        is_assigned = False
        try:
            # Asked each time, because a handler may swallow its cancellation and return.
            while self.stage is HandleStage.LIVE:
                await self._enter()
                # Noted in the fence before the lease is checked: if the lease ends in between, this handle is cut.
                self._fence.opened(self.token, hold.incarnation, guarded=is_guarded(kind))
                try:
                    if not hold.valid:
                        return
                    # Not in a coroutine of its own: that would be one more object for each open handle.
                    self._opened_at = None
                    hold.stays = False
                    delay: float | None
                    sooner: asyncio.Future[None] | None = None
                    try:
                        if not is_assigned:
                            await hooks.assigned(hold)
                            is_assigned = True
                            if not self.valid:
                                return
                        await kind.run(hold)
                    except BaseException as error:
                        if not self._is_of_handler(error):
                            raise
                        delay = self._delay_after(error)
                        sooner = getattr(error, "sooner", None) or self._works_again(error)
                    else:
                        delay = self._failed("the handler returned by itself")
                finally:
                    hold.cut()
                    self._fence.closed(self.token)
                if self._gate is not None:
                    delay = self._gate.leave(delay)
                await self._wait(delay, sooner)
        finally:
            try:
                if is_assigned:
                    await hooks.released(hold, CUT_TIMEOUT_S / 2 if self._overdue else close_timeout_s)
            finally:
                # The app may have kept the hold, in a message or a task, and another node may hold the resource now.
                hold.revoke()

    async def end(self, close_timeout_s: float) -> None:
        """Close the handle: cancel its task, cut it after *close_timeout_s*, then wait until it is gone."""
        if self.stage is HandleStage.CLOSING:
            return
        self.stage = HandleStage.CLOSING
        if self._task is None:
            return
        self._task.cancel()
        if await self._ended_within(close_timeout_s):
            return
        logger.warning(
            "close took longer than %.3g s and was cut off",
            close_timeout_s,
            extra=event("resource.close_overdue", self._fields()),
        )
        self._overdue = True
        self.cut()
        if await self._ended_within(CUT_TIMEOUT_S):
            return
        self._set_condition(Condition.STUCK, "its handler does not end although it was cancelled")
        logger.error(
            "stuck: its handler does not end although it was cancelled", extra=event("resource.stuck", self._fields())
        )
        await self._ended_within(None)

    def cut(self) -> None:
        """Shut the handle's sockets and cancel its task. Idempotent; returns before the handle is gone."""
        self.stage = HandleStage.CLOSING
        if self._cut or self._task is None:
            return
        self._cut = True
        if self._hold is not None:
            self._hold.revoke()
        self._task.cancel()

    async def _enter(self) -> None:
        """Wait until the group's budget lets the handler connect, and report a long wait."""
        if self._gate is None:
            return
        said, reason = "", self.detail

        def say(detail: str) -> None:
            nonlocal said
            # It would wait for the budget on any other node, too.
            self._stop_timer()
            # A handle that has failed stays so until it is open; any other one is opening.
            failed = self.condition in (Condition.RETRYING, Condition.FAILED)
            # Why it has failed is worth more than why it waits, so it is shown first.
            shown_detail = f"{reason}; {detail}" if failed and reason and reason not in detail else detail
            self._set_condition(self.condition if failed else Condition.OPENING, shown_detail)
            said = self.detail

        await self._gate.enter(say, on_ready=lambda: self._set_condition(Condition.READY, ""))
        if said and self.detail == said:
            failed = self.condition in (Condition.RETRYING, Condition.FAILED)
            self._set_condition(self.condition, reason if failed else "")

    def _is_of_handler(self, error: BaseException) -> bool:
        """Whether *error* is a failure of the handler, and not the end of this task or of the process."""
        if isinstance(error, asyncio.CancelledError):
            # Unless this task was cancelled, the handler let out the cancellation of something that it waited for.
            return self._task is not None and not self._task.cancelling()
        return isinstance(error, Exception)

    def _delay_after(self, error: BaseException) -> float | None:
        """Return how many seconds after *error* the handler is to run again; None for never."""
        match error:
            case asyncio.CancelledError():
                return self._failed("something that the handler waited for was cancelled", error)
            case Fenced():
                return self._backoff.next_s()
            case Permanent() | ConfigurationError():
                self._stop_timer()
                self._report_failure(Condition.FAILED, message_of(error) or "the handler gave up for good")
                return None
            case Reconnect():
                return self._reconnects(message_of(error) or "the app asked for it")
            case Elsewhere():
                return self._failed(message_of(error) or "the handler wants another node to try", elsewhere=True)
            case Temporary():
                return self._failed(message_of(error) or "the handler asked for another try", delay=_delay_of(error))
            case _:  # it must not end the agent
                return self._failed(f"{type(error).__name__}: {message_of(error)}", error)

    def _failed(
        self,
        detail: str,
        error: BaseException | None = None,
        delay: float | None = None,
        *,
        elsewhere: bool = False,
    ) -> float:
        """Report a failure; return how many seconds to wait before the next run."""
        if self._was_stable():
            self._backoff.reset()
            self._failures = 0
            self.errors = None
        self.errors = self.errors or Errors()
        self.errors.note(shown(detail))
        gives_up = False
        if delay is not None:
            self._stop_timer()
        else:
            self._start_timer()
            # Failures that come with a delay do not count: the handler knows when it will work again.
            self._failures = max(self._failures + 1, self._give_up_after if elsewhere else 0)
            gives_up = self.stage is HandleStage.LIVE and 0 < self._give_up_after <= self._failures
            delay = max(self._backoff.next_s(), DECISION_S if gives_up else 0.0)
        next_try_ms = round((self._clock.wall() + delay) * 1000) if delay > NEXT_TRY_SHOWN_S else 0
        self._report_failure(Condition.RETRYING, detail, error, next_try_ms)
        if gives_up:
            self.failing_s = 0
            self._on_give_up(self)
        return delay

    def _start_timer(self) -> None:
        """Have the resource given up when it has been failing for long enough. Idempotent."""
        if self._hold is None or self._hold.stays or not self._give_up_after:
            self._stop_timer()
        elif self._timer is None:
            now = self._clock.now()
            self._failing_since = now if self._failing_since is None else self._failing_since
            left_s = self._failing_since + FAILING_S * max(self._give_up_after / _FAILING_TIMES, 1) - now
            self._timer = asyncio.get_running_loop().call_later(max(left_s, 0), self._on_timer)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._failing_since = None

    def _on_timer(self) -> None:
        self._timer = None
        # If the handler stays for now, its next failure starts the timer again, with the time so far.
        if self.stage is not HandleStage.LIVE or self._hold is None or self._hold.stays or self._failing_since is None:
            return
        self.failing_s = max(round(self._clock.now() - self._failing_since), 1)
        self._timer = asyncio.get_running_loop().call_later(min(self.failing_s, FAILING_AGAIN_S), self._on_timer)
        self._on_give_up(self)

    def _reconnects(self, why: str) -> float:
        """Return how many seconds to wait before another connection is opened, which is no failure."""
        if self._was_stable():
            self._backoff.reset()
            self._failures = self._short_lived = 0
            delay = 0.0
        else:
            self._short_lived += 1
            # An app that always asks must not connect more often than one that is always refused.
            rests = 0 < self._give_up_after <= self._short_lived
            delay = max(self._backoff.next_s(), REST_S if rests else 0.0)
        next_try_ms = round((self._clock.wall() + delay) * 1000) if delay > NEXT_TRY_SHOWN_S else 0
        if self.stage is HandleStage.LIVE:
            level = logging.DEBUG if self._short_lived > 1 else logging.INFO
            logger.log(
                level, "opening another connection: %s", why, extra=event("resource.reconnecting", self._fields())
            )
            condition = Condition.OPENING if self.condition is Condition.OPEN else self.condition
            self._set_condition(condition, f"another connection: {why}", next_try_ms)
        return delay

    def _works_again(self, error: BaseException) -> asyncio.Future[None] | None:
        """Return a future that is done when the third party works again; None if *error* does not fit that."""
        # With a delay the third party, or the handler, has said when.
        is_plain = isinstance(error, Temporary) and not isinstance(error, Elsewhere) and error.delay is None
        return self._gate.works_again() if is_plain and self._gate is not None else None

    def prove(self) -> None:
        """Report the handle as proven."""
        self.proven = True
        self._on_change(self)

    def _was_stable(self) -> bool:
        return self._opened_at is not None and self._clock.now() - self._opened_at >= STABLE_S

    async def _wait(self, delay: float | None, sooner: asyncio.Future[None] | None) -> None:
        """Return after *delay* seconds, never if it is None, or when *sooner* is done."""
        if delay is None:
            await asyncio.Event().wait()
        elif sooner is not None:
            pause = asyncio.ensure_future(self._clock.sleep(delay))
            try:
                await asyncio.wait((pause, sooner), return_when=asyncio.FIRST_COMPLETED)
            finally:
                pause.cancel()
        elif delay > 0:
            await self._clock.sleep(delay)

    async def _ended_within(self, timeout_s: float | None) -> bool:
        if self._task is None:
            return True
        done, _ = await asyncio.wait({self._task}, timeout=timeout_s)
        return bool(done)

    def _report_failure(
        self, condition: Condition, detail: str, error: BaseException | None = None, next_try_ms: int = 0
    ) -> None:
        if self.stage is not HandleStage.LIVE:
            return
        # Warn once per outage: a third party that is away for an hour fails thousands of tries.
        level = logging.DEBUG if self.condition is Condition.RETRYING is condition else logging.WARNING
        logger.log(
            level,
            "%s: %s",
            condition.value,
            detail,
            exc_info=error,
            extra=event(f"resource.{condition.value}", self._fields()),
        )
        self._set_condition(condition, detail, next_try_ms)

    def _set_condition(self, condition: Condition, detail: str, next_try_ms: int = 0) -> None:
        detail = shown(detail)
        if condition is Condition.OPEN and (self._opened_at is None or self.condition is not Condition.OPEN):
            self._opened_at = self._clock.now()
            self._on_open(self)
        if condition is not Condition.OPEN:
            self.proven = False
        else:
            self._stop_timer()
        if self._gate is not None:
            self._gate.note(works=condition is Condition.OPEN)
        if (condition, detail, next_try_ms) != (self.condition, self.detail, self.next_try_ms):
            self.condition, self.detail, self.next_try_ms = condition, detail, next_try_ms
            self._on_change(self)

    def _fields(self) -> dict[str, object]:
        return {"resource": self.key[0], "token": self.token, "node": self._hold.node if self._hold else ""}


def _delay_of(error: Temporary) -> float | None:
    """Return how many seconds *error* asks to wait, a day at most; None if its delay is no number."""
    delay = error.delay
    if isinstance(delay, bool) or not isinstance(delay, (int, float)):
        return None
    bounded = float(min(max(delay, 0), DELAY_MAX_S))
    return None if isnan(bounded) else bounded
