"""
What happens to the resources of a deleted source that no list has taken over. Pure.

A deploy that renames a source looks like one that deletes a source and adds another. After a rename, the remaining
resources are missing from one list, which may be wrong. After a deletion, they are meant to close.

    Rule 1.  Nothing that was deleted is closed while a source *may claim* it: one that has no current list, or that
             lists an id which it doesn't own. A source that has had a list gets `CLAIM_S` for that, because a conflict
             or an outage can last for ever.
    Rule 2.  A source is the *successor* of a deleted source if it is new, and takes over one of its resources. In a
             rollback, the source that returns is the successor of the one that had replaced it. Any other source only
             takes what it lists.
    Rule 3.  A successor *inherits* the rest, once no other source may claim it. What it doesn't list is then missing
             from its own list, so its mass-deletion guard applies.
    Rule 4.  A successor names its *predecessors* in its checkpoint before it takes anything. So they stay open until it
             has inherited, on whichever node. It keeps their names afterwards, for a rollback.
    Rule 5.  A source that would be a successor, but has no current list, keeps the deleted source open too, and
             delays its inheritance. So does one whose list is empty, unless a function's guard would let the removals
             pass.

An argument *now* is the wall time, in seconds since the epoch.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b

from pydrm.core.codec import decode_checkpoint
from pydrm.core.decide.configured import kept_definition
from pydrm.core.decide.ownership import is_deleted
from pydrm.core.decide.timeline import allocated_after_ms
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.definitions import SuspensionCause
from pydrm.core.state.state import State
from pydrm.sources.names import FOREIGN, PREDECESSORS
from pydrm.sources.options import FEW_REMOVALS
from pydrm.sources.unlisted import awaits_listing

CLAIM_S = 600.0

# How long a source counts as new, and so how long the deploy of a rename may take.
NEW_S = 86_400.0

# The checkpoint has room for this many digests, beside the reasons for skipped entries.
PREDECESSORS_MAX = 20


# --- claims (rule 1)


def claimant(state: State, ids: Iterable[str], *, is_overdue: bool = False) -> str:
    """
    Return the first of *ids* that is a source which may claim a deleted entry, or "".

    Args:
        is_overdue: Whether the caller has waited for `CLAIM_S`.
    """
    for id in ids:
        if not _will_fetch(state, id):
            continue
        has_list = _has_current_list(state, id)
        if is_overdue:
            may_claim = not has_list and not state.ownership.count(id)
        else:
            may_claim = not has_list or _lists_foreign_ids(state, id)
        if may_claim:
            return id
    return ""


def _will_fetch(state: State, id: str) -> bool:
    """Return whether *id* is a source that is in use. A quarantined one is, because it is tried again."""
    record = state.records.get(id)
    if record is None or not record.definition.is_source or is_deleted(state, id):
        return False
    return record.suspension is None or record.suspension.cause is not SuspensionCause.PAUSED


def _has_current_list(state: State, source: str) -> bool:
    holder = state.holder_of(source)
    return holder is not None and holder.condition is Condition.OPEN


def _lists_foreign_ids(state: State, source: str) -> bool:
    holder = state.holder_of(source)
    return holder is not None and FOREIGN in holder.detail


# --- successors (rules 2 to 5)


def predecessors_in(checkpoint: object) -> dict[str, bool]:
    """
    Return the predecessors in a source's decoded checkpoint, which an operator may have set.

    The keys are digests of their ids. A value says whether the source has yet to inherit from that one.
    """
    saved = checkpoint.get(PREDECESSORS) if isinstance(checkpoint, dict) else None
    return {digest: value is True for digest, value in saved.items()} if isinstance(saved, dict) else {}


def with_predecessors(
    state: State, source: str, known: Mapping[str, bool], taken: Iterable[str], now: float
) -> dict[str, bool]:
    """Return *known*, and the sources that *source* succeeds by taking over *taken* (rule 2)."""
    owners = dict.fromkeys(kept.source for id in taken if (kept := kept_definition(state, id)))
    replaced = {
        _digest(one): True for one in owners if is_deleted(state, one) and _may_succeed(state, source, one, now)
    }
    return dict([*{**known, **replaced}.items()][-PREDECESSORS_MAX:])


def with_settled(state: State, known: Mapping[str, bool]) -> dict[str, bool]:
    """Return *known*, with nothing left to inherit from those that have no running resources, or have returned."""
    unsettled = {_digest(one) for one in inheritance(state, known)}
    return {digest: digest in unsettled for digest in known}


def inheritance(state: State, predecessors: Mapping[str, bool]) -> dict[str, list[str]]:
    """Return the running resources of each deleted predecessor that has yet to be inherited (rule 3)."""
    owners = list(state.ownership.by_source) if any(predecessors.values()) else []
    deleted = [one for one in owners if is_deleted(state, one) and predecessors.get(_digest(one))]
    return {one: running for one in deleted if (running := _running(state, one))}


def heir(state: State, deleted: str, sources: Sequence[str], now: float) -> str:
    """Return one of *sources* for which the resources of *deleted* stay open (rules 4 and 5), or ""."""
    if not _running(state, deleted):
        return ""
    for source in sources:
        if _will_fetch(state, source) and _predecessors_of(state, source).get(_digest(deleted)):
            return source
    return doubtful_successor(state, deleted, sources, now)


def doubtful_successor(state: State, deleted: str, sources: Iterable[str], now: float) -> str:
    """Return the first of *sources* that may have replaced *deleted*, although it has taken nothing (rule 5), or ""."""
    is_guarded = len(_running(state, deleted)) > FEW_REMOVALS
    for source in sources:
        if not _will_fetch(state, source):
            continue
        may_be_wrongly_empty = is_guarded and not state.ownership.count(source)
        has_doubtful_list = may_be_wrongly_empty or not _has_current_list(state, source)
        if has_doubtful_list and _may_succeed(state, source, deleted, now):
            return source
    return ""


def standing(state: State, source: str) -> tuple[bool, ...]:
    """Return a value that changes when *source* may have stopped being a claimant or a doubtful successor."""
    has_resources = bool(state.ownership.count(source))
    return (
        _will_fetch(state, source),
        _has_current_list(state, source),
        _lists_foreign_ids(state, source),
        has_resources,
    )


def _may_succeed(state: State, source: str, deleted: str, now: float) -> bool:
    has_returned = _digest(source) in _predecessors_of(state, deleted)
    return has_returned or _is_new(state, source, deleted, now)


def _predecessors_of(state: State, source: str) -> dict[str, bool]:
    saved = state.checkpoints.get((source, 0))
    return {} if saved is None else predecessors_in(decode_checkpoint(saved.value))


def _is_new(state: State, source: str, deleted: str, now: float) -> bool:
    """Return whether *source* was added within `NEW_S`, and by a later deploy than *deleted*."""
    record, former = state.records.get(source), state.records.get(deleted)
    if record is None or former is None:
        return False

    # An edit gives an old source a new revision too, but its resources keep theirs.
    oldest_own = _oldest_revision(state, source)
    if oldest_own is not None and oldest_own < record.revision:
        return False

    # `Ages` would need the cluster's clock readings, which are missing after a restart of all nodes.
    now_ms = round(now * 1000)
    added_ms = allocated_after_ms(state, record.revision, now_ms)
    if now_ms - added_ms >= NEW_S * 1000:
        return False

    # Either sign may be missing, because the deploy may have edited the deleted source, or all of its resources.
    oldest = _oldest_revision(state, deleted)
    is_after_its_resources = oldest is not None and oldest < record.revision
    return is_after_its_resources or allocated_after_ms(state, former.revision, now_ms) < added_ms


def _oldest_revision(state: State, source: str) -> int | None:
    records = map(state.records.get, state.ownership.owned_by(source))
    return min((record.revision for record in records if record is not None), default=None)


def _running(state: State, source: str) -> list[str]:
    """Return the resources of *source*, except those that are being removed, or were paused with it."""
    owned = state.ownership.owned_by(source)
    return [id for id in owned if kept_definition(state, id) is not None and not awaits_listing(state, id)]


def _digest(source: str) -> str:
    """Return a short name for *source*, whose id may not fit into a checkpoint."""
    return blake2b(source.encode(), digest_size=6).hexdigest()
