"""
`compare`: computes the changes that bring the cluster in line with a fetched list. Performs no I/O.

    Rule 1.  A source changes only resources that it owns, and adds only those whose ids are free.
    Rule 2.  Resources that are no longer in the list are removed, unless `on_missing` is "keep".
    Rule 3.  The mass-deletion guard blocks an empty list, and a list that would remove more than the fraction
             `max_shrink` of the source's resources. Such a list is usually a server error, and applying it would close
             their connections.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.state import State
from pydrm.sources.entries import SourceEntries
from pydrm.sources.options import SourceOptions


class ImplausibleList(Exception):
    """The mass-deletion guard (rule 3) blocked a list. The message names the field that would allow it."""


@attrs.frozen
class Comparison:
    """
    The difference between a fetched list and the cluster.

    Attributes:
        put: The definitions to add or update.
        remove: The ids to remove.
        foreign: Ids in the list that belong to the app or to another source.
        owned: The number of resources that the source will own after these changes, barring concurrent ones.
    """

    put: Sequence[Definition]
    remove: Sequence[str]
    foreign: Sequence[str]
    owned: int


def compare(source: str, entries: SourceEntries, options: SourceOptions, state: State) -> Comparison:
    """
    Compare *entries* with the resources in *state*.

    Another thread may modify *state* concurrently. This is safe because only single records are read, and the cluster
    checks ownership again when it applies the changes.

    Raises:
        ImplausibleList: The mass-deletion guard (rule 3) blocked the list.
    """
    owned = state.ownership.owned_by(source)
    gone = [id for id in owned if id not in entries.definitions and id not in entries.spared]
    if options.on_missing == "keep" or entries.nameless:
        gone = []
    if gone and not entries.definitions and not entries.spared and not options.allow_empty:
        raise ImplausibleList(
            f"the list is empty, but the source owns {len(owned)} resources; set allow_empty to accept it"
        )
    if len(gone) > options.max_shrink * len(owned) and (entries.definitions or entries.spared):
        raise ImplausibleList(
            f"the list would remove {len(gone)} of {len(owned)} resources; max_shrink allows {options.max_shrink:.0%}"
        )
    put, foreign = [], []
    for definition in entries.definitions.values():
        kept = kept_definition(state, definition.id)
        if kept is not None and kept.source != source:
            foreign.append(definition.id)
        elif kept != definition:
            put.append(definition)
    return Comparison(put, gone, foreign, len({*owned, *entries.definitions}.difference(gone, foreign)))


def kept_definition(state: State, id: str) -> Definition | None:
    """Return the definition of *id*, or its pending replacement if it is being removed; None if there is none."""
    record, assignment = state.records.get(id), state.assignments.get((id, 0))
    if record is None:
        return None
    if record.following is not None:
        return record.following
    return None if assignment is None or assignment.phase is Phase.REMOVING else record.definition
