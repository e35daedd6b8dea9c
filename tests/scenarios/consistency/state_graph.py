"""
The replicated states of one resource that the model has reached, and the real `apply` as the edges between them.

States, commands and views are numbered, so that the model's many worlds are small and quick to compare.
"""

from collections.abc import Hashable
from typing import NamedTuple

from pydrm.core import invariants
from pydrm.core.commands.request import Request
from pydrm.core.decide.placement.placement import may_postpone
from pydrm.core.machine import apply
from pydrm.core.sections import Section
from pydrm.core.snapshot import Restoring, take
from pydrm.core.state.records.assignments import Assignment
from pydrm.core.state.records.definitions import Record
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State

RESOURCE = "r"
KEY = (RESOURCE, 0)


class Violation(Exception):
    """Raised when a rule is broken."""


class View(NamedTuple):
    """All that one node's agent reads of a state. It sees no assignment in which it has no part."""

    assignment: Assignment | None
    record: Record | None
    node: Node
    may_postpone: bool


class Numbered(list):
    """Distinct values, in the order in which they were first seen."""

    def __init__(self) -> None:
        self._numbers: dict[Hashable, int] = {}

    def number(self, value: object, key: Hashable = None) -> int:
        """Return the index of *value*, adding it if it is new. A *key* identifies it instead of the value itself."""
        number = self._numbers.setdefault(value if key is None else key, len(self))
        if number == len(self):
            self.append(value)
        return number


class StateGraph:
    def __init__(self, first: State) -> None:
        self.states, self.commands, self.views = Numbered(), Numbered(), Numbered()
        self._edges: dict[tuple[int, int], int] = {}
        self._views: dict[tuple[int, str], int] = {}
        self._number(first)

    def after(self, state: int, command: int) -> int:
        """Return the state that *command* leads to. Raises Violation if a decider raises or breaks an invariant."""
        if (state, command) not in self._edges:
            copy = _copy(self.states[state])
            if bug := apply(copy, Request(self.commands[command])).bug:
                raise Violation(f"{self.commands[command]} raised {bug!r}")
            if problems := invariants.check(copy):
                raise Violation(f"{self.commands[command]} broke an invariant: {problems[0]}")
            self._edges[state, command] = self._number(copy)
        return self._edges[state, command]

    def view(self, state: int, name: str) -> int:
        if (state, name) not in self._views:
            self._views[state, name] = self.views.number(_view(self.states[state], name))
        return self._views[state, name]

    def _number(self, state: State) -> int:
        # States that differ only in their history count as one.
        tables = (state.nodes, state.records, state.assignments, state.checkpoints, state.cordons)
        digests = [table.digest for table in tables]
        return self.states.number(state, repr((digests, state.rebalance_state.parts(), state.next_number)))


def _copy(state: State) -> State:
    snapshot = take(state)
    restoring = Restoring(snapshot.head)
    for section in Section:
        for chunk in snapshot.chunks(section):
            restoring.add(section, chunk)
    list(restoring.finish())
    return restoring.state


def _view(state: State, name: str) -> View:
    assignment = state.assignments.get(KEY)
    if assignment is None or all(holder.node != name for holder in assignment.holders()):
        return View(None, None, state.nodes[name], False)
    postpones = assignment.holder is not None and may_postpone(state, KEY, assignment.holder.token)
    return View(assignment, state.records[RESOURCE], state.nodes[name], postpones)
