"""
Finds the *unlisted* resources: those that their source lacks, and only keeps paused until it removes them.

`pydrm.sources.unlisted` has the rules, and explains the three ways in which this is stored.
"""

import msgspec

from pydrm.core.state.records.definitions import UNLISTED, UNLISTED_MARK, SuspensionCause
from pydrm.core.state.state import State


def unlisted_since(state: State, id: str) -> int | None:
    """Return the number that the state's counter allocated when *id* was unlisted, or None if it isn't."""
    record = state.records.get(id)
    # A resource that was removed and added again leaves its pause behind.
    pause = record.suspension if record is not None and record.following is None else None
    if record is None or pause is None or pause.cause is not SuspensionCause.PAUSED:
        return None
    if pause.reason == UNLISTED:
        return pause.number
    if record.definition.unlisted:
        return record.definition.unlisted
    saved = state.checkpoints.get((id, 0))
    if saved is None or not record.definition.topics:
        return None
    return saved.token if _mark_in(saved.value) == pause.number else None


def _mark_in(checkpoint: bytes) -> object:
    """Return the mark in a webhook's checkpoint, or None. An operator can set a checkpoint to any value."""
    if UNLISTED_MARK.encode() not in checkpoint:
        return None
    try:
        saved = msgspec.msgpack.decode(checkpoint)
    except msgspec.DecodeError:
        return None
    return saved.get(UNLISTED_MARK) if isinstance(saved, dict) else None
