"""
Orphans: the resources of a source that is no longer under management.

They are removed like any other resource, some at a time. Each loses its owner first, so that it is looked at only once.
A source that is added again meanwhile, under the same id, still owns the resources that are left.
"""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from pydrm.core.decide.transitions.draft import Draft
from pydrm.core.decide.transitions.handoff import Trigger
from pydrm.core.state.changes import Cause, Change
from pydrm.core.state.state import State


def sweep(state: State, limit: int) -> list[Change]:
    """Remove orphans, the oldest first. This is one of the stages of `placement`."""
    if not state.ownership.gone or (state.settings is not None and state.settings.recovering):
        return []
    draft = Draft(state)
    left = limit
    for source in sorted(state.ownership.gone):
        for resource in list(islice(state.ownership.by_source[source].oldest_first(), left)):
            left -= 1
            _remove(draft, resource, source)
        if left <= 0:
            break
    return draft.changes


def _remove(draft: Draft, resource: str, source: str) -> None:
    record = draft.record(resource)
    assert record is not None
    definition = replace(record.definition, source="") if record.definition.source == source else record.definition
    draft.define(replace(record, definition=definition, following=None))
    draft.happen((resource, 0), Trigger.REMOVED, Cause.REMOVED)
