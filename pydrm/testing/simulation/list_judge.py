"""
Invariant checks that compare a source's resources with the list that the source reads.

    continuously     No entry is added or removed based on a list older than the one that last changed it. An entry that
                     was in every list is never removed, and one that was in no list never appears.
    once settled     The source's resources are exactly the entries of the list.

An entry that the app also adds is owned by the app; see `Judge`.
"""

from collections.abc import Callable, Collection

from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.testing.simulation.listing import SimListing
from pydrm.testing.simulation.node import SimulatedNode

__all__ = ["ListJudge"]


class ListJudge:
    """
    Checks the invariants listed in the module docstring.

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
        # For each entry, the serial of its latest change that has reached the cluster.
        self._by: dict[str, int] = {}

    def look(self) -> None:
        """Check the node with the highest applied index, if that index has advanced since the last check."""
        if not self._nodes:
            return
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
        """Describe a difference from the list. Return "" if there is none, or if the source does not exist."""
        if self._source not in state.records:
            return ""
        wanted, added = self._listing.now(), self._added()
        for id in self._listing.past:
            there = _version(state, id, self._source)
            if there != wanted.get(id) and id not in added:
                return f"{id} has version {there}, but the list has version {wanted.get(id)}"
        return ""

    def _problem(self, id: str, version: int | None) -> str:
        past, by, served = self._listing.past[id], self._by.get(id), self._listing.served
        if version is not None:
            if (version, True) not in past or version > served:
                return f"{id} has version {version}, which was in no list"
            if by is not None and version < by:
                return f"{id} went back to version {version} after list {by}"
            self._by[id] = version
        elif by is not None:
            gone = [since for since, there in past if not there and by <= since <= served]
            if not gone and id not in self.removed:
                return f"{id} was removed, although every list from {by} to {served} had it"
            self._by[id] = gone[0] if gone else by
        return ""


def _version(state: State, id: str, source: str) -> int | None:
    """Return the list serial of the resource's current definition, or None if it is removed or being removed."""
    record = state.records.get(id)
    if record is None or record.owner != source:
        return None
    # Compare by value: a node may run another version of pydrm with its own classes.
    if record.following is None and state.assignments[id, 0].phase.value == Phase.REMOVING.value:
        return None
    version = resource_of(record.following or record.definition).get("version")
    assert isinstance(version, int), "every list entry has a version"
    return version
