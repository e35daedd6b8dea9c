"""
Decisions about checkpoints: how far the handler of a resource has got, for its next holder.

Only the holder of a resource may save, under its token. So a former holder changes nothing. With overlap there are two
holders for a moment; then the checkpoint of the one with the newer token counts, for as long as that one is there.

A node that acts for thousands of resources, each at its time, need not save a checkpoint for each of them before: it
raises its watermark to the time up to which it will act. If the node dies, if a resource is taken from it by force, or
if it releases one without a last checkpoint, the next holder gets that watermark beside the last checkpoint.
"""

from __future__ import annotations

from pydrm.core.commands.handles import RaiseWatermark, SaveCheckpoints
from pydrm.core.decide.transitions.decision import Decision, current, refused
from pydrm.core.decide.transitions.draft import Draft
from pydrm.core.state.answers import Done, Reason, Refused
from pydrm.core.state.changes import WatermarkRaised
from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.core.state.records.checkpoints import CHECKPOINT_BYTES_MAX, Checkpoint, Watermark
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.state import State


def decide_save(state: State, command: SaveCheckpoints) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    long = [save.resource for save in command.saves if len(save.value) > CHECKPOINT_BYTES_MAX]
    if long:
        return refused(Reason.INVALID, f"the checkpoint of {long[0]} is longer than {CHECKPOINT_BYTES_MAX} bytes")
    draft = Draft(state)
    missing = []
    for save in command.saves:
        if not save_one(draft, (node.name, node.incarnation), (save.resource, save.slot), save.token, save.value):
            missing.append(str(save.token))
    return Decision(Done(missing=tuple(missing)), tuple(draft.changes))


def save_one(draft: Draft, by: Incarnation, key: AssignmentKey, token: int, value: bytes) -> bool:
    """Save one checkpoint; returns False if incarnation *by* may not save it."""
    held = draft.held_by(by, key, token)
    if held is None or len(value) > CHECKPOINT_BYTES_MAX:
        return False
    assignment, holder = held
    if holder in assignment.excluded:
        return False
    old = draft.checkpoint(key)
    if old is not None and old.token > token and assignment.holder_under(old.token) is not None:
        return False
    draft.save(Checkpoint(*key, token, value))
    return True


def decide_raise_watermark(state: State, command: RaiseWatermark) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    old = state.watermarks.get((node.name, node.incarnation))
    if old is not None and old.until_us >= command.until_us:
        return Decision(Done())
    return Decision(Done(), (WatermarkRaised(Watermark(node.name, node.incarnation, command.until_us)),))
