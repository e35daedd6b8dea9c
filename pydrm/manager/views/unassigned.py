"""`Unassigned`: why no node can hold a resource that waits for a holder."""

from __future__ import annotations

from functools import cached_property

from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.placement.isolation import kept_from, suspected
from pydrm.core.state.records.requirements import Requirements, requirements_of
from pydrm.core.state.state import State
from pydrm.core.suspects import listed

_NODES_NAMED = 10


class Unassigned:
    """Answers for one state, for many resources. Call it on any thread."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._candidates: Candidates | None = None
        self._known: dict[Requirements, str] = {}

    def why(self, resource: str) -> str:
        """Name what *resource* requires, and what each node has, or what it is feared for; "" if a node can hold it."""
        record = self._state.records.get(resource)
        if record is None:
            return ""
        if resource in self._feared:
            return self._feared[resource]
        needs = requirements_of(record.definition)
        if needs not in self._known:
            self._known[needs] = self._why(needs)
        return self._known[needs]

    @cached_property
    def _feared(self) -> dict[str, str]:
        """For each resource that waits because it may end its holder, that in words."""
        return {
            suspect.resource: f"{listed(suspect.nodes)} ended {suspect.times} times right after they were given it. "
            "It waits for more voters or some minutes, because the end of one more would leave no majority"
            for suspect in suspected(self._state)
            if kept_from(self._state, suspect)
        }

    def _why(self, needs: Requirements) -> str:
        if self._candidates is None:
            self._candidates = Candidates(self._state)
        candidates = self._candidates
        if not candidates.nodes or not candidates.fit_nowhere(needs):
            return ""
        has = [f"{name} has {candidates.lacks(name, needs)}" for name in candidates.nodes]
        more = len(has) - _NODES_NAMED
        nodes = ", ".join(has[:_NODES_NAMED]) + (f", and so on for {more} more" if more > 0 else "")
        wanted = " and ".join(f"{label}={value}" for label, value in needs.labels)
        return f"no node can hold it: {f'it requires {wanted}; ' if wanted else ''}{nodes}"
