"""`left_at`: the resources that a drained node still holds, and why."""

from __future__ import annotations

from pydrm.core.decide.placement.stop_plan import Objections, departure
from pydrm.core.state.records.assignments import Assignment, Condition, Phase
from pydrm.core.state.state import State
from pydrm.results import LeftRow


def left_at(state: State, node: str) -> list[LeftRow]:
    """Return the resources that *node* holds, or may still have open, sorted by id. Call it on any thread."""
    record = state.nodes.get(node)
    if record is None:
        return []
    keys = dict.fromkeys(state.held_by(node, record.incarnation))
    there = [assignment for key in keys if (assignment := state.assignments.get(key)) is not None]
    cordon = state.cordons.get(node)
    departures = {one.assignment.key: one for one in departure(state, node)}
    objections = Objections(state, node)
    rows: list[LeftRow] = []
    for assignment in sorted(there, key=lambda one: one.key):
        if assignment.phase is not Phase.HELD:
            rows.append({"id": assignment.resource, "goes_on": True, "why": _on_its_way(assignment, node)})
            continue
        leaves = departures.get(assignment.key)
        if cordon is None or not cordon.drains:
            goes_on, why = False, f"{node} is not drained any more"
        elif leaves is None or leaves.taker is None:
            goes_on, why = False, objections.to(assignment)
        elif leaves.taker in state.cordons:
            goes_on, why = False, "only cordoned nodes could take it"
        elif not leaves.is_good:
            goes_on, why = False, f"no other node may have one more connection of {assignment.group}"
        else:
            goes_on, why = True, "its turn has not come"
        rows.append({"id": assignment.resource, "goes_on": goes_on, "why": why})
    return rows


def _on_its_way(assignment: Assignment, node: str) -> str:
    holder, target = assignment.holder, assignment.target
    if assignment.phase is Phase.OPENING and target is not None:
        return f"{target.node} is not ready to open it{f': {target.detail}' if target.detail else ''}"
    if holder is not None and holder.node == node and holder.condition is Condition.STUCK:
        return f"{node} cannot close it: {holder.detail}"
    return f"{node} has not closed it"
