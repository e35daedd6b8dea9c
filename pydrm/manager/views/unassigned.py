"""Explains why no node can hold an unassigned resource."""

from functools import cached_property

from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.isolation import protected_voters, suspected, withheld
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.state.state import State
from pydrm.core.suspects import listed

_NODES_NAMED = 10


class Unassigned:
    """Explains unassigned resources for one state, caching the results. May be used on any thread."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._candidates: Candidates | None = None
        self._known: dict[Requirements, str] = {}

    def why(self, resource: str) -> str:
        """Return why *resource* can't be placed (unmet requirements or suspected crashes), or "" if it can."""
        record = self._state.records.get(resource)
        if record is None:
            return ""
        if resource in self._suspects:
            return self._suspects[resource]
        needs = self._state.requirements(record.definition)
        if needs not in self._known:
            self._known[needs] = self._why(needs)
        return self._known[needs]

    @cached_property
    def _suspects(self) -> dict[str, str]:
        """The explanation for each resource that is waiting because it is suspected of crashing its holder."""
        waiting = {*withheld(self._state)}
        waiting |= {one.resource for one in suspected(self._state) if protected_voters(self._state, one)}
        return {
            suspect.resource: f"{listed(suspect.nodes)} went down "
            f"{f'{suspect.times} times ' if suspect.times > 1 else ''}right after receiving it. "
            "It waits for more voters or for a few minutes, because another crash would lose the quorum"
            for suspect in self._state.rebalance_state.suspects
            if suspect.resource in waiting
        }

    def _why(self, needs: Requirements) -> str:
        if self._candidates is None:
            self._candidates = Candidates(self._state)
        candidates = self._candidates
        if not candidates.nodes or not candidates.is_unplaceable(needs):
            return ""
        has = [f"{name} has {candidates.lacks(name, needs)}" for name in candidates.nodes]
        more = len(has) - _NODES_NAMED
        nodes = ", ".join(has[:_NODES_NAMED]) + (f", and so on for {more} more" if more > 0 else "")
        wanted = " and ".join(f"{label}={value}" for label, value in needs.labels)
        return f"no node can hold it: {f'it requires {wanted}; ' if wanted else ''}{nodes}"
