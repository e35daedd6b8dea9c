"""
Decisions about kept checkpoints, which outlive a resource that its source has removed. Since protocol 4.

During a deploy, a source may land on a replica whose release lists fewer resources. They return when it moves again.

    Rule 1.  A source says how long to keep the checkpoints of the resources that it removes. The holder's last
             checkpoint counts, although it is saved after the removal.
    Rule 2.  A resource that is added again gets the checkpoint back if its definition is the same. Otherwise the
             checkpoint is discarded, because it may be a position at another third party.
    Rule 3.  A removal by the app discards the checkpoint, even if the resource is already gone.
    Rule 4.  Checkpoints expire by the `timeline`, so never early. Beyond `KEPT_MAX` or `KEPT_BYTES_MAX`, the oldest are
             discarded.

`Draft` applies rules 1 and 2 when an assignment ends. This module has the two stages of rule 4.
"""

from heapq import merge
from itertools import islice, takewhile

from pydrm.core.decide.timeline import Ages
from pydrm.core.state.changes import Change, KeptDropped
from pydrm.core.state.state import State

KEPT_MAX = 50_000
KEPT_BYTES_MAX = 16 * 1024 * 1024

_EXPIRED_MAX = 500


def trim_kept(state: State, limit: int) -> list[Change]:
    """Discard the oldest kept checkpoints beyond the limits. The work is proportional to the preceding command."""
    count, size = len(state.kept), state.kept.value_bytes
    changes: list[Change] = []
    if count > KEPT_MAX or size > KEPT_BYTES_MAX:
        for _, kept in merge(*(queue.items() for queue in state.kept.by_duration.values())):
            changes.append(KeptDropped(kept.resource))
            count, size = count - 1, size - kept.value_bytes
            if count <= KEPT_MAX and size <= KEPT_BYTES_MAX:
                break
    return changes


def expire_kept(state: State, limit: int) -> list[Change]:
    """Discard some of the kept checkpoints that have expired. Runs after each renewal."""
    ages = Ages(state)
    expired = (
        kept
        for _, queue in sorted(state.kept.by_duration.items())
        for kept in takewhile(lambda one: ages.age_s(one.number) >= one.duration_s, queue.oldest_first())
    )
    return [KeptDropped(kept.resource) for kept in islice(expired, _EXPIRED_MAX)]
