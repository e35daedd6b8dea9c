"""Views for maintenance: the effect of stopping a node, and the resources left on a drained node."""

import math
from collections import Counter
from collections.abc import Iterator, Sequence

from pydrm.core.decide.placement.stop_plan import Blockers, StopPlan, departure
from pydrm.core.state.records.assignments import Assignment, Condition, Phase
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.nodes import Node
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused
from pydrm.manager.views.quorum import Quorum
from pydrm.results import LeftRow, Plan

# Resources handed over per second when neither the third parties nor the machines are slow.
_PACE = 500


def plan_of(state: State, node: str, quorum: Quorum) -> Plan:
    """
    Return the plan for stopping *node*.

    Raises:
        ClusterRefused: There is no such node (reason "not-found").
    """
    nodes = dict(state.nodes)
    if node not in nodes:
        raise ClusterRefused(f"no node is called {node}; there are {', '.join(sorted(nodes))}", reason="not-found")
    leaving = departure(state, node) if nodes[node].is_alive else []
    to = Counter(one.recipient for one in leaving if one.recipient is not None)
    unheld = sorted(one.assignment.resource for one in leaving if one.recipient is None)
    groups = Counter(one.assignment.group for one in leaving if one.assignment.group)
    budgets = {group: budget for group in groups if (budget := state.budgets.get(group)) is not None}
    losing = _losing_messages(state, nodes[node]) if nodes[node].is_alive else []
    problems = [
        *filter(None, [quorum.problem_of_stopping(node)]),
        *_without_recipients(state, node, [one.assignment for one in leaving if one.recipient is None]),
        *(f"{name} is cordoned, and would get {to[name]} of them" for name in sorted(to) if name in state.cordons),
        *_sessions_missing(budgets, groups),
        *_capacity_missing(state, leaving),
        *_messages_lost(losing),
    ]
    if state.settings is not None and state.settings.recovering:
        problems.append("the cluster was recovered, and no resources are assigned yet")
    return {
        "without": node,
        "is_safe": not problems,
        "problems": problems,
        "ids": sorted(one.assignment.resource for one in leaving),
        "to": dict(sorted(to.items())),
        "unheld": unheld,
        "losing": losing,
        "seconds": _seconds(state, len(leaving), budgets, groups),
    }


def _without_recipients(state: State, node: str, unheld: Sequence[Assignment]) -> Iterator[str]:
    """Yield a problem if resources would be left unassigned, with the reason for the first one."""
    if unheld:
        first = min(unheld, key=lambda assignment: assignment.resource)
        more = f" (and {len(unheld) - 1} more)" if len(unheld) > 1 else ""
        yield f"{first.resource}{more} would have no holder: {Blockers(state, node).to(first)}"


def _sessions_missing(budgets: dict[str, Budget], groups: Counter[str]) -> Iterator[str]:
    for group, budget in sorted(budgets.items()):
        left = budget.sessions_per_day - sum(budget.sessions)
        if budget.sessions_per_day and left < groups[group]:
            yield f"{group} allows {max(left, 0)} more connections in these 24 hours, and {groups[group]} are needed"


def _capacity_missing(state: State, leaving: Sequence[StopPlan]) -> Iterator[str]:
    crowded = [
        one for one in leaving if one.recipient is not None and one.recipient not in state.cordons and not one.is_good
    ]
    without = Counter(one.assignment.group for one in crowded)
    for group, count in sorted(without.items()):
        yield f"{group} allows {state.per_node.get(group)} connections at each node, which leaves no room for {count}"


def _losing_messages(state: State, node: Node) -> list[str]:
    """Return the sorted ids of the feeds on *node* that have waiting messages, and would not hand them over."""
    losing = []
    for id, _ in state.held_by(node.name, node.incarnation):
        holder = state.holder_of(id)
        if holder is None or holder.node != node.name:
            continue  # this node is only its next holder
        if holder.has_waiting_messages and not holder.hands_over_messages:
            losing.append(id)
    return sorted(losing)


def _messages_lost(losing: Sequence[str]) -> Iterator[str]:
    if losing:
        more = f" (and {len(losing) - 1} more)" if len(losing) > 1 else ""
        yield f"{losing[0]}{more} would lose the messages that wait for a failing callback; fix that first"


def _seconds(state: State, moves: int, budgets: dict[str, Budget], groups: Counter[str]) -> float:
    """Return a lower bound for the duration of *moves* moves. The rate limits of different groups run in parallel."""
    waits = [moves / _PACE]
    for group, budget in budgets.items():
        cooldown_s = max([cooldown.duration_ms / 1000 for cooldown in budget.cooldowns], default=0.0)
        # The connect rate is split among nodes by their share of the group. The stopping node's share is unused.
        part = groups[group] / max(sum(list(state.index.groups.get(group, {}).values())), 1)
        connects_s = groups[group] / budget.connects_per_s * (1 + part / 2) if budget.connects_per_s else 0.0
        waits.append(cooldown_s + connects_s)
    return math.ceil(max(waits) * 10) / 10


def left_at(state: State, node: str) -> list[LeftRow]:
    """Return the resources that *node* holds or may still have open, sorted by id. Thread-safe."""
    record = state.nodes.get(node)
    if record is None:
        return []
    keys = dict.fromkeys(state.held_by(node, record.incarnation))
    there = [assignment for key in keys if (assignment := state.assignments.get(key)) is not None]
    cordon = state.cordons.get(node)
    departures = {one.assignment.key: one for one in departure(state, node)}
    blockers = Blockers(state, node)
    rows: list[LeftRow] = []
    for assignment in sorted(there, key=lambda one: one.key):
        if assignment.phase is not Phase.HELD:
            rows.append({"id": assignment.resource, "goes_on": True, "why": _describe_move(assignment, node)})
            continue
        leaves = departures.get(assignment.key)
        if cordon is None or not cordon.drains:
            will_move, why = False, f"{node} is no longer being drained"
        elif leaves is None or leaves.recipient is None:
            will_move, why = False, blockers.to(assignment)
        elif leaves.recipient in state.cordons:
            will_move, why = False, "only cordoned nodes could take it"
        elif not leaves.is_good:
            will_move, why = False, f"all other nodes are at their connection limit for {assignment.group}"
        else:
            will_move, why = True, "it is queued to move"
        rows.append({"id": assignment.resource, "goes_on": will_move, "why": why})
    return rows


def _describe_move(assignment: Assignment, node: str) -> str:
    holder, target = assignment.holder, assignment.target
    if assignment.phase is Phase.OPENING and target is not None:
        return f"{target.node} is not ready to open it{f': {target.detail}' if target.detail else ''}"
    if holder is not None and holder.node == node and holder.condition is Condition.STUCK:
        return f"{node} cannot close it: {holder.detail}"
    return f"{node} has not closed it"
