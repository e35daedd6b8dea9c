"""
What a planned close waits for before it cancels the handler, and until when. A restart takes the same steps.

    step                                               ends at                      by default, after
    1. `before_close` runs                             `before_close_at`            5 s
    2. a feed that is behind works as usual            `backlog_at`                 the same 5 s
    3. no new work starts; hooks and senders finish    `work_at`                    20 s
    4. queued and buffered messages are called         `Deadlines.queue_at`         1 s more, from step 3's start
    5. the last callback finishes                      its start + `callback_s`     1.8 s more
    6. the handler is cancelled, and closes            what `finish_work` returns   the rest of 2 s

A step that has nothing to wait for takes no time. So the last three count from their own start, or an idle resource
whose handler hangs would keep its successor waiting for all of `drain_timeout`.

If the waiting messages go to the next holder, none is called. Step 2 then waits for the running callback in place of
step 5, collects what the feed has read, and commits that. `handover` has the rest.
"""

import asyncio
from collections.abc import Callable
from math import inf

import attrs

from pydrm.agent.handles.handover import Handover
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.parts.lease import log_fields
from pydrm.agent.reconcile import Ending
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

# The fraction of the close timeout for a running callback. The rest is for closing the connection.
CALLBACK_PART = 0.9

# The fraction of the close timeout in which callbacks may start for queued messages. Their time comes on top.
QUEUE_PART = 0.5

# The fraction of the drain timeout for which `before_close` and a backlog may delay a close. A stop counts it from its
# own start, so that by default it still ends within the 10 s that Docker allows.
GRACE_PART = 0.25

# A release that waits longer than this for a hook reports it, which costs a Raft log entry.
HOOK_SHOWN_S = 0.5

# A handover collects messages until none has come for the first time, and at most for the second.
_QUIET_S = 0.01
_COLLECT_S = 0.25
# The end of step 2 that a running retry leaves to the commit.
_COMMIT_S = 1.0


@attrs.frozen
class Deadlines:
    """
    The times of one close, on the node's clock. Create it with `of`.

    Attributes:
        total_at: When steps 1 and 6 together must have ended, so that a stopping node still has time to force-close
            the handler and release the resource.
        close_s: How long the callback and the handler may take together.
    """

    before_close_at: float
    backlog_at: float
    work_at: float
    total_at: float
    close_s: float

    @classmethod
    def of(cls, now: float, *, close_timeout_s: float, drain_timeout_s: float, left_s: float) -> Deadlines:
        """Return those of a close that begins *now*, when *left_s* remain of the node's *drain_timeout_s*."""
        backlog_at = now + min(left_s, drain_timeout_s) - (1 - GRACE_PART) * drain_timeout_s
        before_close_at = max(now + CALLBACK_PART * max(min(close_timeout_s, left_s), 0.0), backlog_at)
        return cls(before_close_at, backlog_at, now + left_s, now + max(close_timeout_s, left_s), close_timeout_s)

    def after_before_close(self, now: float) -> Deadlines:
        """Return the deadlines that remain if step 1 ends *now*."""
        # A blocked event loop must not use up the handler's part.
        ended_at = min(now, self.before_close_at)
        close_s = min(self.close_s, self.total_at - ended_at)
        return attrs.evolve(self, work_at=self.work_at + now - ended_at, close_s=close_s)

    def without_work(self, now: float) -> Deadlines:
        """Return these deadlines with no time for steps 2 to 4, because a call has hung."""
        return attrs.evolve(self, backlog_at=now, work_at=now)

    @property
    def callback_s(self) -> float:
        return CALLBACK_PART * self.close_s

    @property
    def queue_s(self) -> float:
        return QUEUE_PART * self.close_s

    def queue_at(self, now: float, ending: Ending) -> float:
        """Return when step 4 ends if it begins *now*."""
        ends_at = now + self.queue_s
        # With an overlap, the next holder gets the new messages. So step 2 is skipped, and this one gets its time.
        if ending is Ending.OVERLAP:
            ends_at = max(ends_at, self.backlog_at)
        return min(ends_at, self.work_at)


async def finish_work(
    context: HoldContext,
    deadlines: Deadlines,
    ending: Ending,
    show: Callable[[str], None],
    handover: Handover | None = None,
) -> float:
    """
    Take steps 2 to 5, and return the seconds that are left for step 6. Call *show* with a detail if a hook is slow.

    Unless the *ending* is `DISCARD`, the queued messages that might be lost are delivered.
    If the *handover* has begun, they are handed over instead.
    """
    closing, inbox, clock = context.closing, context.inbox, context.clock
    waited_s = await _collect(context, deadlines) if inbox.buffer.is_handing_over else 0.0
    # If the running call was for the last waiting message, and has worked, the handover has ended.
    if handover is not None and inbox.buffer.is_handing_over:
        await handover.flush(deadlines.backlog_at - clock.now())
    if ending is not Ending.DISCARD and not (closing.has_begun or inbox.buffer.is_handing_over):
        await _work_off(context, deadlines, ending)

    now = clock.now()
    queue_s = max(deadlines.queue_at(now, ending) - now, 0.0)
    closing.begin()
    if ending is Ending.OVERLAP:
        await inbox.feed.wait_for_pause(now + queue_s)
    if ending is not Ending.DISCARD:
        closing.drain(now + queue_s, overlaps=ending is Ending.OVERLAP)

    await _finish_hooks(context, deadlines, show)
    closing.stop_messages()
    if inbox.buffer.is_handing_over:
        await context.calls.until(lambda: not inbox.is_draining, queue_s)
        return deadlines.close_s - min(waited_s, deadlines.callback_s)
    return await _finish_callbacks(context, deadlines, queue_s)


async def _collect(context: HoldContext, deadlines: Deadlines) -> float:
    """Take step 2 of a handover, and return how long it has waited for a callback. The connection is still open."""
    calls, buffer, clock = context.calls, context.inbox.buffer, context.clock
    began_at = clock.now()
    if buffer.is_repeating and calls.is_running:
        # It may be working, and would then act twice. But if it hangs, the commit must still fit into this step.
        ends_at = max(calls.callback_began_at + deadlines.callback_s, deadlines.backlog_at - _COMMIT_S)
    else:
        ends_at = max(deadlines.backlog_at, began_at + deadlines.callback_s)
    has_returned = await calls.until(lambda: not buffer.is_busy, ends_at - began_at)
    if not (has_returned or buffer.is_repeating):
        _warn_overdue(context, "a callback did not finish within close_timeout and is cancelled")
    waited_s = clock.now() - began_at

    # A custom handler's SDK has a queue that nobody else can see.
    quiet_by, collected = clock.now() + _COLLECT_S, 0
    while buffer.waiting > collected and clock.now() < quiet_by:
        collected = buffer.waiting
        await clock.sleep(_QUIET_S)
    return waited_s


async def _work_off(context: HoldContext, deadlines: Deadlines, ending: Ending) -> None:
    """Take step 2. A feed is behind if its unsaved messages take longer than step 4 would give them."""
    calls, inbox, closing = context.calls, context.inbox, context.closing
    clock = context.clock
    # A close ends the retries, and with them the queue. So they get their turn now, also before an overlap ends.
    is_blocked = (inbox.is_retrying or inbox.buffer.waiting > 0) and bool(closing.unsaved)
    needs_time = ending is Ending.HANDOFF or is_blocked
    if not needs_time or clock.now() >= deadlines.backlog_at:
        return
    if inbox.is_retrying and is_blocked:
        context.attempts.early.request()
    if calls.has_hung:
        return

    def is_done() -> bool:
        left = closing.unsaved
        return not left or left.start >= waiting.stop

    backlog_max = inf
    loop = asyncio.get_running_loop()
    ends_at = loop.time() + deadlines.backlog_at - clock.now()
    with closing.working_off():
        while closing.unsaved and (left_s := ends_at - loop.time()) > 0:
            inbox.feed.read_ahead()
            waiting = closing.unsaved
            if inbox.buffer.is_failing:
                # Its backlog grows however fast the callback is, and the outage may still end.
                backlog_max = inf
            elif backlog_max == inf:
                backlog_max = len(waiting)
            elif len(waiting) > backlog_max:
                return  # the callback is too slow, so waiting would only lose more
            if await calls.until(is_done, min(deadlines.queue_s, left_s)):
                return


async def _finish_hooks(context: HoldContext, deadlines: Deadlines, show: Callable[[str], None]) -> None:
    """Take step 3, in two parts so that only a long wait is shown."""
    closing, clock = context.closing, context.clock
    if await closing.wait_for_hook(min(deadlines.work_at - clock.now(), HOOK_SHOWN_S)):
        return
    show(f"waiting for {closing.label} to finish")
    if not await closing.wait_for_hook(deadlines.work_at - clock.now()):
        _warn_overdue(context, f"{closing.label} did not finish within drain_timeout and is cancelled")


async def _finish_callbacks(context: HoldContext, deadlines: Deadlines, queue_s: float) -> float:
    """Wait for the end of step 4, which takes at most *queue_s*, and take step 5. Return the seconds for step 6."""
    calls, inbox, closing = context.calls, context.inbox, context.closing
    clock = context.clock
    if not closing.is_calling and not closing.has_more:
        return deadlines.close_s

    # The running callback has returned once the queue's next one begins. A poll has no queue, and all callbacks for its
    # response share the timeout.
    began_at = clock.now()
    has_queue = inbox.feed.HAS_QUEUE or inbox.buffer.waiting > 0
    has_returned = await calls.until(
        lambda: not closing.is_calling or (has_queue and calls.callback_began_at > began_at),
        max(deadlines.callback_s, queue_s) if closing.has_more else deadlines.callback_s,
    )
    left_s = deadlines.close_s - min(clock.now() - began_at, deadlines.callback_s)

    # The queue's last callback gets as long as the first, from its own start.
    if has_returned:
        await calls.until(lambda: not closing.has_more, queue_s)
        last_at = calls.callback_began_at + deadlines.callback_s
        has_returned = await calls.until(lambda: not calls.is_running, last_at - clock.now())
    if not has_returned:
        _warn_overdue(context, "a callback did not finish within close_timeout and is cancelled")
    return left_s


def _warn_overdue(context: HoldContext, text: str) -> None:
    logger.warning("%s", text, extra=event("callback.overdue", log_fields(context)))
