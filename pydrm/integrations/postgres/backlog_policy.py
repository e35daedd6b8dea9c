"""Decides how many of a webhook's events `BacklogTable` moves out of the event store, and how many back. Pure."""

import enum
from collections.abc import Sequence

from pydrm import Resource, ResourceRow, WebhookBacklog

# The limits of the event store.
EVENTS_MAX, BYTES_MAX = 50_000, 64 * 2**20

# Below the first fraction of the store, no database is needed. From the second on, there is no time to wait.
_CROWDED, _TIGHT = 0.04, 0.25
# The fraction of the store that all returning backlogs share.
_RETURNING = 0.2

# A receiver that works may reject a few events in a row. Offloading would restart their retry schedules each time.
DOWN_AFTER_S = 10.0

# The newest deliveries stay in the store, because their retries find out when the receiver works again.
STAYING = 3
# Once a webhook has rows, its other events follow in batches of at least this many.
_FOLLOWING_MIN = 20
RETURNED_MAX, _RETURNED_MIN = 200, 10


class Health(enum.Enum):
    WORKING = enum.auto()
    FAILING = enum.auto()  # for less than `DOWN_AFTER_S`
    DOWN = enum.auto()
    HALTED = enum.auto()  # it makes no attempts


def health_of(row: ResourceRow | None, now: float) -> Health:
    """*now* is in seconds since the epoch. A wrong clock only makes offloading begin sooner or later."""
    if row is None or row["state"] in ("paused", "quarantined", "failed", "waiting", "removing"):
        return Health.HALTED
    if row["failing_since"] is None:
        return Health.WORKING
    return Health.DOWN if now - row["failing_since"] >= DOWN_AFTER_S else Health.FAILING


def usage_of(backlogs: Sequence[WebhookBacklog]) -> float:
    """Return about which fraction of the store is used. Events that webhooks share count for each, which is safe."""
    count = sum(backlog.pending + backlog.dead_letters for backlog in backlogs)
    return max(count / EVENTS_MAX, sum(backlog.bytes for backlog in backlogs) / BYTES_MAX)


def excess_of(backlog: WebhookBacklog, health: Health, usage: float) -> int:
    """Return how many of the oldest pending events should leave the store."""
    excess = max(backlog.pending - STAYING, 0)
    match health:
        case Health.WORKING:
            return 0
        case Health.FAILING:
            return excess if usage >= _TIGHT else 0
        case Health.DOWN | Health.HALTED:
            # In a long outage, this also keeps events from using up their retries.
            follows_others = backlog.offloaded > 0 and excess >= _FOLLOWING_MIN
            return excess if usage >= _CROWDED or follows_others else 0


def room_of(backlog: WebhookBacklog, returning: int) -> int:
    """Return how many events a working webhook can take back now, if *returning* webhooks have some to take."""
    share = max(int(_RETURNING * EVENTS_MAX) // returning, _RETURNED_MIN)
    batch = min(share, RETURNED_MAX)
    # Events that the receiver keeps rejecting only count towards the share, or a few would block the rest for days.
    is_busy = backlog.untried >= batch
    has_used_share = backlog.pending >= share or backlog.bytes > _RETURNING * BYTES_MAX / returning
    return 0 if is_busy or has_used_share else batch


def exemption_of(webhook: Resource) -> str:
    """Return the setting for which the events of *webhook* must stay in the store, or ""."""
    if webhook.get("ordered"):
        return "ordered"  # new events would overtake those in the table
    if webhook.get("delivery") == "at_most_once":
        return "at_most_once"  # a crash repeats a batch
    return ""
