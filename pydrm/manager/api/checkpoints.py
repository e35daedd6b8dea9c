"""Reads and validates checkpoints for operators. Handlers use `Hold` instead."""

from __future__ import annotations

from collections.abc import Mapping

from pydrm.core.codec import checked_checkpoint, decode_checkpoint
from pydrm.core.commands.resources import SetCheckpoint
from pydrm.core.state.records.resource import Json
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused, InvalidResource

# These kinds ignore a checkpoint that isn't in their own format, and would silently start over.
_OWN_FORMAT = {
    "http_poll": "to poll from the beginning, clear it",
    "redis_stream": "to read after a given entry, set the field `start` and clear the checkpoint",
}


def checkpoint_of(state: State, id: str) -> Json | bytes:
    """Return the saved checkpoint of *id*, or None. Raises ClusterRefused if there is no such resource."""
    if id not in state.records:
        raise ClusterRefused(f"there is no resource {id!r}", reason="not-found")
    saved = state.checkpoints.get((id, 0))
    value: Json | bytes = decode_checkpoint(saved.value) if saved is not None else None
    return value


def replacement(state: State, id: str, value: object) -> SetCheckpoint:
    """Return the command that sets the checkpoint of *id*. Raises InvalidResource if *value* is unusable."""
    record = state.records.get(id)
    kind = record.definition.kind if record is not None else ""
    if kind in _OWN_FORMAT and value is not None and not isinstance(value, Mapping):
        message = f"must be a JSON object in the format that {kind} saves; {_OWN_FORMAT[kind]}"
        raise InvalidResource(message, resource=id, field="checkpoint")
    return SetCheckpoint(id, checked_checkpoint(id, value))
