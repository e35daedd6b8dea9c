"""
`LedgerDraft`: the pending changes of one decision about the event store, and how a full store makes room.

    Rule 1.  Room is made only for an event that doesn't fit. Dead letters are dropped first, oldest first.
    Rule 2.  Since protocol 3, the largest backlog then loses its oldest deliveries. Backlogs are compared by bytes if
             the payloads don't fit, and otherwise by length. A claimed delivery is never dropped.
    Rule 3.  Backlogs of the same rank take turns to free an event, because all of them must drop it.
    Rule 4.  One decision drops a limited number of deliveries. If that isn't enough, the event is still accepted and
             the next decision continues. Each drops more deliveries than it adds, so the excess is bounded.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator

from msgspec.structs import replace

from pydrm.core.state.changes import Change
from pydrm.core.state.indexes.backlogs import Ranking, rank_of
from pydrm.core.state.ledger_changes import CleanupDone, DeliveryChanged, DeliveryDropped, OverflowCounted
from pydrm.core.state.records import events
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.core.state.records.events import ALL_SUBSCRIPTIONS, Delivery, DeliveryKey, DeliveryState, Overflow
from pydrm.core.state.state import State

# Before protocol 3: the most dead letters that one decision drops.
_DROPPED_MAX = 3000
# Since protocol 3: how many more deliveries than it adds one decision may drop.
STEPS_MAX = 2000

# A subscription's drops are reported again after this time, or when their count has another digit.
_REPORT_MS = 3_600_000


class LedgerDraft:
    """Reads see the ledger with the draft's changes applied. The state itself is not modified."""

    def __init__(self, state: State) -> None:
        self.changes: list[Change] = []
        self._state = state
        self._ledger = state.ledger
        self._next_number = state.next_number
        self._deliveries: dict[DeliveryKey, Delivery | None] = {}
        self._dead = len(state.ledger.dead)
        self._oldest_dead = iter(state.ledger.dead.values())

    def number(self) -> int:
        self._next_number += 1
        return self._next_number - 1

    def delivery(self, key: DeliveryKey) -> Delivery | None:
        return self._deliveries[key] if key in self._deliveries else self._ledger.delivery(*key)

    def change(self, delivery: Delivery) -> None:
        self._deliveries[delivery.key] = delivery
        self.changes.append(DeliveryChanged(delivery))

    def drop(self, key: DeliveryKey) -> None:
        self._deliveries[key] = None
        self.changes.append(DeliveryDropped(*key))

    def kill(self, delivery: Delivery, reason: str) -> None:
        """Turn the delivery into a dead letter. If there are too many dead letters, drop the oldest."""
        self.change(
            Delivery(
                delivery.resource,
                delivery.event,
                DeliveryState.DEAD,
                attempt=delivery.attempt,
                reason=reason[:REASON_CHARACTERS_MAX],
                number=self.number(),
                series=delivery.series,
            )
        )
        self._dead += 1
        if self._dead > events.DEAD_MAX:
            self._drop_oldest_dead()

    def make_room(self, payload_bytes: int, deliveries: int) -> str:
        """Drop dead letters until one more event fits. Return "", or an error message if it still does not fit."""
        usage = _Usage(self._state, payload_bytes, deliveries)
        for _ in range(_DROPPED_MAX):
            if not usage.full() or (key := self._drop_oldest_dead()) is None:
                break
            usage.drop(key[1])
        return usage.full()

    def make_room_fairly(self, payload_bytes: int, deliveries: int) -> str:
        """Like `make_room`, but also shorten the largest backlogs if necessary. Since protocol 3."""
        ledger, usage = self._ledger, _Usage(self._state, payload_bytes, deliveries)
        if not usage.full():
            return ""
        # Removed subscriptions may still occupy space. Their cleanups don't reduce the number of deliveries.
        for cleanup in ledger.cleanups.values():
            if not usage.events_full() or usage.steps + len(cleanup.events) > STEPS_MAX // 2:
                break
            self.changes.append(CleanupDone(cleanup.number))
            for number in cleanup.events:
                usage.release(number)
        if len(self.changes) < len(ledger.cleanups) and usage.deliveries <= events.DELIVERIES_MAX:
            # More space is about to be freed, so nobody has to lose a delivery.
            return ""
        while usage.full() and usage.steps_left and (key := self._drop_oldest_dead()) is not None:
            usage.drop(key[1])
        dropped: dict[str, int] = {}
        self._shorten(ledger.backlog_bytes, usage.bytes_full, usage, dropped)
        self._shorten(ledger.backlog_lengths, usage.full, usage, dropped)
        self._count(dropped)
        return "" if not usage.steps_left and usage.deliveries < len(ledger.by_subscription) else usage.full()

    def _shorten(self, ranking: Ranking, full: Callable[[], object], usage: _Usage, dropped: dict[str, int]) -> None:
        """Drop deliveries from the top of *ranking* while *full* returns true, and count them in *dropped*."""
        ledger, largest = self._ledger, ranking.largest()
        # Entries are (-rank, turns taken, resource, size, remaining deliveries). One has not had a turn yet.
        turns: list[tuple[int, int, str, int, Iterator[Delivery]]] = []
        taken = 0
        while full() and usage.steps_left:
            if not taken and (following := next(largest, None)) is not None:
                rank, name = following
                oldest_first = iter(ledger.by_subscription.groups[name].values())
                heapq.heappush(turns, (-rank, 0, name, ranking.sizes[name], oldest_first))
            if not turns:
                return
            _, taken, name, size, oldest_first = heapq.heappop(turns)
            due = (one for one in oldest_first if one.state is DeliveryState.DUE and one.key not in self._deliveries)
            delivery = next(due, None)
            if delivery is None:
                usage.steps += 1
                continue
            self.drop(delivery.key)
            usage.drop(delivery.event)
            dropped[name] = dropped.get(name, 0) + 1
            size -= len(ledger.events[delivery.event].payload) if ranking is ledger.backlog_bytes else 1
            # If only the number of deliveries is too high, every drop helps, and fewer backlogs mean fewer records.
            turn = max(taken, 0) + 1 if usage.events_full() else -1
            heapq.heappush(turns, (-rank_of(size), turn, name, size, oldest_first))

    def _count(self, dropped: dict[str, int]) -> None:
        """Add *dropped* to the count of each subscription, and to the total."""
        if not dropped:
            return
        now_ms, overflows = self._state.wall_ms, self._ledger.overflows
        for name, count in dropped.items():
            old = overflows.get(name, Overflow(name))
            new = replace(old, dropped=old.dropped + count)
            grew = not old.dropped or len(str(new.dropped)) > len(str(old.dropped))
            reported = grew or now_ms - old.reported_ms >= _REPORT_MS
            self.changes.append(OverflowCounted(replace(new, reported_ms=now_ms) if reported else new, reported))
        total = self._ledger.dropped(ALL_SUBSCRIPTIONS) + sum(dropped.values())
        self.changes.append(OverflowCounted(Overflow(ALL_SUBSCRIPTIONS, total), reported=False))

    def _drop_oldest_dead(self) -> DeliveryKey | None:
        for key in self._oldest_dead:
            delivery = self.delivery(key)
            if delivery is not None and delivery.state is DeliveryState.DEAD:
                self.drop(key)
                self._dead -= 1
                return key
        return None


class _Usage:
    """What the store would contain with one more event, after the drops so far."""

    def __init__(self, state: State, payload_bytes: int, deliveries: int) -> None:
        self._ledger = ledger = state.ledger
        self._bytes = ledger.payload_bytes + payload_bytes
        self._events = len(ledger.events) + 1
        self._released: dict[int, int] = {}
        self._steps_max = STEPS_MAX + deliveries
        self.deliveries = len(ledger.by_subscription) + deliveries
        self.steps = 0

    @property
    def steps_left(self) -> bool:
        return self.steps < self._steps_max

    def drop(self, event: int) -> None:
        """Remove one delivery of *event*."""
        self.deliveries -= 1
        self.release(event)

    def release(self, event: int) -> None:
        """Remove one reference to *event*."""
        self.steps += 1
        self._released[event] = self._released.get(event, 0) + 1
        if self._released[event] == self._ledger.references[event]:
            self._events -= 1
            self._bytes -= len(self._ledger.events[event].payload)

    def bytes_full(self) -> bool:
        return self._bytes > events.PAYLOADS_BYTES_MAX

    def events_full(self) -> bool:
        return self.bytes_full() or self._events > events.EVENTS_MAX

    def full(self) -> str:
        """Return the message of the rejection if a limit is exceeded, or ""."""
        if self.bytes_full():
            return f"the ledger is full: all payloads together may have {events.PAYLOADS_BYTES_MAX} bytes"
        if self._events > events.EVENTS_MAX:
            return f"the ledger is full: it holds {events.EVENTS_MAX} events that are not delivered yet"
        if self.deliveries > events.DELIVERIES_MAX:
            return f"the ledger is full: it holds {events.DELIVERIES_MAX} deliveries that are not over yet"
        return ""
