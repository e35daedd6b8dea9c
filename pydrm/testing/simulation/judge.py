"""
`Judge`: checks what must always be true.

    at every look    Only the holder has a resource open; a stopped process is excused. No token is used after a newer
                     one. Replicas at the same index have the same digest. A voter that has lost its disk does not vote.
                     No voter lacks an entry that it has confirmed, or the others would refuse it.
                     Every node that has applied an acknowledged change still has it, until there is a newer one.
    at every answer  The node that acknowledges a change has applied it.
    at rest          All acknowledged changes are in force. Each resource is held exactly once, the load is as
                     even as it can be, and nothing moves any more.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping

from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.testing.simulation.node import SimulatedNode
from pydrm.testing.simulation.third_party import SimThirdParty

__all__ = ["Judge"]


class Judge:
    """
    Attributes:
        acknowledged: The newest acknowledged definition of each resource, or None if it was removed.
        uncertain: Resources with a request that has no answer yet.
        formed: Whether the cluster has been formed.
        violations: The promises that were broken, as sentences.
    """

    def __init__(self, nodes: Collection[SimulatedNode], third_party: SimThirdParty) -> None:
        self.acknowledged: dict[str, Resource | None] = {}
        self.uncertain: set[str] = set()
        self.formed = False
        self._nodes = nodes
        self._third_party = third_party
        self._digests: dict[tuple[str, int], tuple[int, str]] = {}
        self._acknowledged_at: dict[
            str, tuple[str, int]
        ] = {}  # the cluster and index at which the answering node had it
        self._looked_at: dict[str, tuple[object, int]] = {}  # by node: its process, and the index
        self.violations: list[str] = []

    def look(self) -> None:
        self._third_party.check_all()
        for node in self._nodes:
            state = node.state
            if state is None:
                continue
            if node.is_out and node.votes and not self._is_bound(node):
                self.object(f"{node.name} votes although it has forgotten what it promised")
            node.is_out = node.is_out and not self._is_bound(node)
            index = node.applied
            if self._looked_at.get(node.name) == (node.manager, index):
                continue
            self._looked_at[node.name] = (node.manager, index)
            if lost := self._lost(state):
                self.object(f"{lost} lacks entries that it has confirmed")
            digest = state.digest
            self.formed = self.formed or index > 0
            cluster_id = _cluster_id(state)
            seen = self._digests.setdefault((cluster_id, index), (digest, node.name))
            # A node that starts has the state of its snapshot already, and reads its log.
            if seen[0] != digest and index > 0:
                self.object(f"{node.name} and {seen[1]} differ at index {index}")
            self._see_that_it_stays(node, state, index)

    def _see_that_it_stays(self, node: SimulatedNode, state: State, index: int) -> None:
        cluster_id = _cluster_id(state)
        for id, (where, since) in self._acknowledged_at.items():
            heard_of = where == cluster_id and since <= index and id not in self.uncertain
            if heard_of and not _is_so(state, id, self.acknowledged[id]):
                self.object(f"{node.name} has {id} not as it was acknowledged, at index {index}")

    def _lost(self, state: State) -> str:
        """Return the node whose log ends before the entry that it has confirmed according to *state*; or ""."""
        confirmed = {voter.replica_id: voter.confirmed for voter in state.settings.voters} if state.settings else {}
        for node in self._nodes:
            if not node.is_old_copy and confirmed.get(node.replica_id, 0) > (node.log_end or math.inf):
                return node.name
        return ""

    def _is_bound(self, node: SimulatedNode) -> bool:
        """Return whether any node has *node* among its voters under the replica id that *node* has now."""
        for other in self._nodes:
            settings = other.state.settings if other.state is not None else None
            voter = settings.voter(node.name) if settings is not None else None
            if voter is not None and voter.replica_id == node.replica_id:
                return True
        return False

    def answered(self, node: SimulatedNode, id: str, wanted: Resource | None) -> None:
        """Check and note that *node* acknowledged *id*: defined as *wanted*, or removed."""
        self.acknowledged[id] = wanted
        self.uncertain.discard(id)
        if node.state is not None:
            self._acknowledged_at[id] = (_cluster_id(node.state), node.applied)
        if node.state is not None and not _is_so(node.state, id, wanted):
            self.object(f"{node.name} says that {id} is {'added' if wanted else 'removed'}, and that is not so")

    def object(self, what: str) -> None:
        """Note a broken promise, once."""
        if what not in self.violations:
            self.violations.append(what)

    def unsettled(self) -> str:
        """Return why the cluster is not at rest, in words; "" if it is."""
        held = self._third_party.held()
        members = [node for node in self._nodes if not node.is_out]
        states = [node.state for node in members]
        if any(node.asked for node in self._nodes):
            return "not all requests are answered"
        for state in states:
            if state is None:
                return "not all nodes run"
            # The holder of a suspect gets its share when that is cleared. Nodes of other versions have no suspects.
            for suspect in getattr(getattr(state, "evenness", None), "suspects", ()):
                if suspect.times > 1:
                    return f"{suspect.resource} is suspected of ending its holders"
            for id, wanted in self.acknowledged.items():
                if id not in self.uncertain and not _is_so(state, id, wanted):
                    return f"{id} was acknowledged as {'added' if wanted else 'removed'} and is not so"
            for (id, _), assignment in state.assignments.items():
                if assignment.phase.value != Phase.HELD.value:
                    return f"{id} is {assignment.phase.value}"
                # Webhooks keep no connection to the third party; `receiver` checks them.
                connects = state.records[id].definition.kind != "webhook"
                if connects and len(held.get(id, ())) != 1:
                    return f"{id} is held {len(held.get(id, ()))} times"
        records = states[0].records if states[0] else ()
        for id in held:
            if id not in records:
                return f"{id} is held and not defined"
        loads = {node.name: sum(connections[0].host is node.host for connections in held.values()) for node in members}
        if states[0] and _can_be_evened_out(states[0], loads):
            return f"the load is {[*loads.values()]}"
        return ""

    def verdict(self) -> list[str]:
        self.look()
        wrong = [*self.violations, *self._third_party.violations]
        for node in self._nodes:
            if node.state is not None:
                wrong += [f"{node.name}: {problem}" for problem in node.version.check(node.state)]
        return wrong


def _can_be_evened_out(state: State, loads: Mapping[str, int]) -> bool:
    """
    Whether a resource should move to a node with less load.

    A resource stays where it is while a living node that gave it up is remembered: see `pydrm.agent.reports.stability`.
    So
    does one that an operator has moved there. Where nodes differ in traits or capacity, `invariants.check`
    decides.
    """
    traits = getattr(state, "traits", None)  # nodes of other versions have none
    if traits and (traits.capacities_differ or not traits.are_alike):
        return any(a.failed and not _is_remembered(state, a) for a in state.assignments.values())
    there = (a for a in state.assignments.values() if not a.previous)
    free = (a for a in there if not _is_remembered(state, a))
    movable = [loads[a.holder.node] for a in free if a.holder is not None and a.holder.node in loads]
    return max(movable, default=0) - min(loads.values()) > 1


def _is_remembered(state: State, assignment: Assignment) -> bool:
    """Whether a failure keeps it where it is for minutes. Other failures are forgotten once it stays open."""
    holder = assignment.holder
    failed_here = holder is not None and (holder.node, holder.incarnation) in assignment.failed
    return not failed_here and any(map(state.is_current, assignment.failed))


def _cluster_id(state: State) -> str:
    """
    Return the id of the cluster. After a recovery the cluster has a new one, and other entries at the same indexes.
    """
    return state.settings.cluster_id if state.settings is not None else ""


# By value, not by identity: a node may run another version of pydrm, with classes of its own.


def _is_so(state: State, id: str, wanted: Resource | None) -> bool:
    record = state.records.get(id)
    if record is None:
        return wanted is None
    if wanted is None:
        # The record of a removed resource stays until its holder has closed it.
        return state.assignments[id, 0].phase.value == Phase.REMOVING.value and record.following is None
    # The resources are compared, not the definitions: a node adds fields of its own to a definition.
    return resource_of(record.following or record.definition) == wanted
