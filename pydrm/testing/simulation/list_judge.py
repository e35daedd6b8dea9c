"""
`ListJudge`: compares the resources that a source brings with the list that the source reads.

    at every look    No entry is added or removed because of an older list than the one that changed it before. No entry
                     is removed that every list had, and none is there that no list had.
    at rest          The resources of the source are exactly the entries of the list.

An entry that the app adds as well belongs to the app: see `Judge`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.testing.simulation.listing import SimListing
from pydrm.testing.simulation.node import SimulatedNode

__all__ = ["ListJudge"]


class ListJudge:
    """
    Args:
        source: The id of the source that reads *listing*.
        added: Returns the ids that the app has added, or may have added.

    Attributes:
        removed: Entries that the app may have removed although they are in the list.
    """

    def __init__(
        self, source: str, listing: SimListing, nodes: Collection[SimulatedNode], added: Callable[[], Collection[str]]
    ) -> None:
        self.violations: list[str] = []
        self.removed: set[str] = set()
        self._source = source
        self._listing = listing
        self._nodes = nodes
        self._added = added
        self._index = 0
        # The list that each entry is there or gone by: the serial of the newest change that has reached the cluster.
        self._by: dict[str, int] = {}

    def look(self) -> None:
        """Look at the node that has applied the most, if that is more than at the last look."""
        newest = max(self._nodes, key=lambda node: node.applied)
        state = newest.state
        if newest.applied <= self._index or state is None or not self._listing.served:
            return
        self._index = newest.applied
        added = self._added()
        for id in self._listing.past:
            if id not in added:
                problem = self._problem(id, _version(state, id, self._source))
                if problem and problem not in self.violations:
                    self.violations.append(problem)

    def unsettled(self, state: State) -> str:
        """Return what differs from the list; "" if nothing does, or if the cluster does not have the source."""
        if self._source not in state.records:
            return ""
        wanted, added = self._listing.now(), self._added()
        for id in self._listing.past:
            there = _version(state, id, self._source)
            if there != wanted.get(id) and id not in added:
                return f"{id} is there as of {there}, and the list has it as of {wanted.get(id)}"
        return ""

    def _problem(self, id: str, version: int | None) -> str:
        past, by, served = self._listing.past[id], self._by.get(id), self._listing.served
        if version is not None:
            if (version, True) not in past or version > served:
                return f"{id} is there as of {version}, which no list had"
            if by is not None and version < by:
                return f"{id} is there again as of {version}, after a list of {by}"
            self._by[id] = version
        elif by is not None:
            gone = [since for since, there in past if not there and by <= since <= served]
            if not gone and id not in self.removed:
                return f"{id} is gone, and every list from {by} to {served} had it"
            self._by[id] = gone[0] if gone else by
        return ""


def _version(state: State, id: str, source: str) -> int | None:
    """Return since which list the source has the resource as it is; None if the resource is gone, or about to go."""
    record = state.records.get(id)
    if record is None or record.owner != source:
        return None
    # By value: a node may run another version of pydrm, with classes of its own.
    if record.following is None and state.assignments[id, 0].phase.value == Phase.REMOVING.value:
        return None
    version = resource_of(record.following or record.definition).get("version")
    assert isinstance(version, int), "every entry of the list has one"
    return version
