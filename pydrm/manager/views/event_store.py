"""The fill level and the largest backlogs of the event store."""

from __future__ import annotations

from collections import Counter
from heapq import nlargest

from pydrm.core.state.event_store import EventStore
from pydrm.core.state.records import events
from pydrm.results import BacklogRow, EventStoreRow

BACKLOGS_SHOWN = 5


def event_store_of(event_store: EventStore) -> EventStoreRow:
    """Return the current usage of *event_store*. Thread-safe."""
    lengths, sizes = dict(event_store.backlog_lengths.sizes), dict(event_store.backlog_bytes.sizes)
    largest = {*nlargest(BACKLOGS_SHOWN, lengths, key=lengths.__getitem__)}
    largest.update(nlargest(BACKLOGS_SHOWN, sizes, key=sizes.__getitem__))
    backlogs: list[BacklogRow] = [
        {"id": id, "deliveries": lengths.get(id, 0), "bytes": sizes.get(id, 0), "dropped": event_store.dropped(id)}
        for id in sorted(largest)
    ]
    backlogs.sort(key=lambda row: -_fill(row["bytes"], row["deliveries"], row["deliveries"]))
    size, count, deliveries = event_store.payload_bytes, len(event_store.events), len(event_store.by_subscription)
    # Dead letters don't count in the fill level, because a full store drops them first.
    dead = Counter(number for _, number in event_store.dead.copy().values())
    only_dead = [
        event_store.events.get(number) for number, held in dead.items() if event_store.references.get(number) == held
    ]
    dead_size = sum(len(event.payload) for event in only_dead if event is not None)
    return {
        "fill": round(max(_fill(size - dead_size, count - len(only_dead), deliveries - dead.total()), 0.0), 4),
        "bytes": size,
        "events": count,
        "deliveries": deliveries,
        "dropped": event_store.dropped(events.ALL_SUBSCRIPTIONS),
        "backlogs": backlogs[:BACKLOGS_SHOWN],
    }


def _fill(size: int, count: int, deliveries: int) -> float:
    """Return the used fraction of whichever limit is closest."""
    return max(size / events.PAYLOADS_BYTES_MAX, count / events.EVENTS_MAX, deliveries / events.DELIVERIES_MAX)
