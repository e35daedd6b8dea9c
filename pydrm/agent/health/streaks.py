"""
Decides when a resource begins and stops failing, so that the cluster can say since when it has not worked.

    Rule 1.  It begins to fail when its handle is reported as retrying or failed. That includes a stall.
    Rule 2.  It works again once it is open and stable, and the third party has responded. A connection that is accepted
             and then dropped at once therefore doesn't reset the time.
    Rule 3.  A poll, a webhook or a source is only open after a success, so it doesn't have to be stable.
    Rule 4.  After a single, brief failure, it works as soon as it is open. An ordinary reconnect therefore needs no
             additional Raft log entry.
    Rule 5.  If it has been failing while open, it must also receive a message or stay open for `SOON_S`. A new holder
             of a job that always times out therefore doesn't reset the time.

Only failing resources have state and timers here. `core.decide.handles.record_streak` combines the reports of
successive holders.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from msgspec.structs import replace

from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.early_attempts import has_schedule
from pydrm.agent.handles.handle import Handle
from pydrm.agent.handles.handle_status import STABLE_S
from pydrm.agent.handles.retry_schedule import SOON_S
from pydrm.agent.reconcile import HandleStage
from pydrm.core.commands.handles import Streak
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.assignments import Condition
from pydrm.system.clock import Clock

# A stall also ends when its connection is lost, just before the failure is known. So recovery is checked with a delay.
CHECK_S = 1.0

_NONE = Streak()
_WORKED = Streak(worked=True)


class Streaks:
    """
    Runs on the application's event loop.

    Args:
        on_change: Called with a handle whose resource has recovered, which must be reported.
    """

    def __init__(self, cluster: Cluster, clock: Clock, on_change: Callable[[Handle], None]) -> None:
        self._cluster = cluster
        self._clock = clock
        self._on_change = on_change
        self._streaks: dict[Handle, Streak] = {}
        self._timers: dict[Handle, asyncio.TimerHandle] = {}

    def record(self, handle: Handle) -> None:
        """Take note of the changed status of *handle*."""
        if handle.stage is not HandleStage.LIVE:
            return
        streak = self._streaks.get(handle, _NONE)
        if handle.stall or handle.condition in (Condition.RETRYING, Condition.FAILED):
            self._stop_timer(handle)
            since_ms = streak.since_ms or self._now_ms()
            fault = handle.fault or streak.fault
            stalls = bool(handle.stall) and handle.condition is Condition.OPEN
            if fault is not None and (stalls or self._failed_while_open(handle)):
                fault = replace(fault, while_open=True)
            self._streaks[handle] = replace(streak, since_ms=since_ms, fault=fault)
        elif not handle.works:
            self._stop_timer(handle)
        elif streak.since_ms and self._was_brief(handle, streak):
            self._streaks[handle] = _WORKED
        elif streak.since_ms or (not streak.worked and handle.key[0] in self._cluster.state.failing):
            self._start_timer(handle)

    def of(self, handle: Handle) -> Streak | None:
        """Return what to report about *handle*."""
        streak = self._streaks.get(handle)
        return (
            streak
            if streak is not None and protocol_active(self._cluster.state.settings, Since.FAILURE_RECORDS)
            else None
        )

    def forget(self, handle: Handle) -> None:
        self._streaks.pop(handle, None)
        self._stop_timer(handle)

    def _now_ms(self) -> int:
        """Return the time, but not one before the cluster's. A slow clock must not make a new failure look old."""
        return max(round(self._clock.wall() * 1000), self._cluster.state.wall_ms)

    def _was_brief(self, handle: Handle, streak: Streak) -> bool:
        """Return whether rule 4 applies."""
        recorded = self._cluster.state.failing.get(handle.key[0])
        return (
            (streak.worked or recorded is None or recorded.since_ms == streak.since_ms)
            and self._now_ms() - streak.since_ms < 1000 * STABLE_S
            and (handle.errors is None or handle.errors.count <= 1)
        )

    def _failed_while_open(self, handle: Handle) -> bool:
        streak, recorded = self._streaks.get(handle, _NONE), self._cluster.state.failing.get(handle.key[0])
        fault = streak.fault or (recorded.fault if recorded is not None and not streak.worked else None)
        return fault is not None and fault.while_open

    def _start_timer(self, handle: Handle) -> None:
        if handle not in self._timers:
            self._timers[handle] = asyncio.get_running_loop().call_later(CHECK_S, self._check, handle)

    def _stop_timer(self, handle: Handle) -> None:
        if (timer := self._timers.pop(handle, None)) is not None:
            timer.cancel()

    def _check(self, handle: Handle) -> None:
        del self._timers[handle]
        # An untested handle reports its first success, which starts the timer again.
        opened_at = handle.healthy_since
        if handle.stage is not HandleStage.LIVE or handle.hold is None or opened_at is None:
            return
        kind, message_at = handle.hold.resource.kind, handle.hold._state.meter.last_at
        progresses = (message_at is not None and message_at >= opened_at) or self._clock.now() - opened_at >= SOON_S
        is_proven = handle.stable and (progresses or not self._failed_while_open(handle))
        if is_proven or has_schedule(kind) or kind.startswith("source."):
            self._streaks[handle] = _WORKED
            self._on_change(handle)
        else:
            self._start_timer(handle)
