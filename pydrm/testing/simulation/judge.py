"""
Invariant checks for a simulated cluster.

    continuously     Only the holder has a resource open; a paused process is exempt. No fencing token is used after a
                     newer one. Replicas at the same index have the same digest. A voter that lost its disk does not
                     vote. No voter lacks an entry that it has confirmed; the others would reject that voter.
                     Every node that has applied an acknowledged change keeps it until it is superseded.
                     With `overlap`, the next holder may have the resource open too, but only during the move.
    on each reply    The node that acknowledges a change has applied it.
    once settled     All acknowledged changes are in effect. Each resource is held exactly once, the load is as
                     balanced as possible, and nothing moves.
"""

import math
from collections import Counter
from collections.abc import Collection, Mapping

from pydrm.core.decide.placement.rebalance import former_holders
from pydrm.core.decide.placement.rebalance_delay import waits
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.indexes.assignments import first_to_give_up
from pydrm.core.state.records.assignments import Assignment, Phase
from pydrm.core.state.records.resource import Resource
from pydrm.core.state.state import State
from pydrm.engine import resource_of
from pydrm.testing.simulation.node import SimulatedNode
from pydrm.testing.simulation.third_party import Connection, SimThirdParty

__all__ = ["Judge"]


class Judge:
    """
    Checks the invariants listed in the module docstring.

    Attributes:
        acknowledged: The latest acknowledged definition of each resource, or None if it was removed.
        uncertain: Resources with a request whose outcome is not known yet.
        formed: Whether the cluster has been formed.
        nodes_are_alike: Whether every node can hold every resource, even if their labels differ.
        violations: A description of each invariant violation.
    """

    def __init__(self, nodes: Collection[SimulatedNode], third_party: SimThirdParty) -> None:
        self.acknowledged: dict[str, Resource | None] = {}
        self.uncertain: set[str] = set()
        self.formed = self.nodes_are_alike = False
        self._nodes = nodes
        self._third_party = third_party
        self._digests: dict[tuple[str, int], tuple[int, str]] = {}
        # The cluster id and log index of the acknowledging node when it replied.
        self._acknowledged_at: dict[str, tuple[str, int]] = {}
        self._checked_at: dict[str, tuple[object, int]] = {}  # by node: its process, and the index
        self.violations: list[str] = []
        third_party._may_overlap = self._may_overlap

    def look(self) -> None:
        self._third_party.check_all()
        for node in self._nodes:
            state = node.state
            if state is None:
                continue
            if node.is_out and node.votes and not self._is_bound(node):
                self.object(f"{node.name} votes although it lost its disk")
            node.is_out = node.is_out and not self._is_bound(node)
            index = node.applied
            if self._checked_at.get(node.name) == (node.manager, index):
                continue
            self._checked_at[node.name] = (node.manager, index)
            if lost := self._lost(state):
                self.object(f"{lost} lacks entries that it has confirmed")
            digest = state.digest
            self.formed = self.formed or index > 0
            cluster_id = _cluster_id(state)
            seen = self._digests.setdefault((cluster_id, index), (digest, node.name))
            # A starting node already has the state from its snapshot while it reads its log.
            if seen[0] != digest and index > 0:
                self.object(f"{node.name} and {seen[1]} differ at index {index}")
            self._check_durability(node, state, index)

    def _may_overlap(self, connection: Connection) -> bool:
        """Return whether *connection* belongs to the holder or the next holder of a resource with `overlap`."""
        # A node that lags may still show a move that has ended.
        running = (node for node in self._nodes if node.state is not None)
        latest = max(running, key=lambda node: node.applied, default=None)
        state = latest.state if latest is not None else None
        if state is None or (record := state.records.get(connection.resource)) is None:
            return False
        assignment = state.assignments[connection.resource, 0]
        tokens = {claim.token for claim in (assignment.holder, assignment.target) if claim is not None}
        return record.definition.overlap and connection.token in tokens

    def _check_durability(self, node: SimulatedNode, state: State, index: int) -> None:
        cluster_id = _cluster_id(state)
        for id, (where, since) in self._acknowledged_at.items():
            is_known = where == cluster_id and since <= index and id not in self.uncertain
            if is_known and not _matches(state, id, self.acknowledged[id]):
                self.object(f"{node.name} lost the acknowledged state of {id} at index {index}")

    def _lost(self, state: State) -> str:
        """Return a node whose log ends before the entry that it confirmed according to *state*, or "" if none does."""
        voters = state.settings.voters if state.settings else ()
        confirmed = {voter.replica_id: voter.confirmed for voter in voters}
        for node in self._nodes:
            if not node.is_old_copy and confirmed.get(node.replica_id, 0) > (node.log_end or math.inf):
                return node.name
        return ""

    def _is_bound(self, node: SimulatedNode) -> bool:
        """Return whether any node lists *node* as a voter with its current replica id."""
        for other in self._nodes:
            settings = other.state.settings if other.state is not None else None
            voter = settings.voter(node.name) if settings is not None else None
            if voter is not None and voter.replica_id == node.replica_id:
                return True
        return False

    def answered(self, node: SimulatedNode, id: str, wanted: Resource | None) -> None:
        """Record and verify that *node* acknowledged defining *id* as *wanted*, or removing it if *wanted* is None."""
        self.acknowledged[id] = wanted
        self.uncertain.discard(id)
        if node.state is not None:
            self._acknowledged_at[id] = (_cluster_id(node.state), node.applied)
        if node.state is not None and not _matches(node.state, id, wanted):
            self.object(f"{node.name} acknowledged {id} as {'added' if wanted else 'removed'} without applying it")

    def replaced(self, former: str, cluster_id: str, kept: int) -> None:
        """Record that the new cluster must have the changes of cluster *former* up to entry *kept*, and no others."""
        for id in self.acknowledged:
            where, since = self._acknowledged_at.get(id, ("", 0))
            if kept and where == former and since <= kept:
                self._acknowledged_at[id] = (cluster_id, 0)
            else:
                self.uncertain.add(id)

    def object(self, what: str) -> None:
        """Record a violation, ignoring duplicates."""
        if what not in self.violations:
            self.violations.append(what)

    def unsettled(self) -> str:
        """Return the reason why the cluster has not settled, or "" if it has."""
        return self.unfinished() or self._unbalanced()

    def unfinished(self) -> str:
        """Like `unsettled`, but ignore the balance."""
        held = self._third_party.held()
        members = [node for node in self._nodes if not node.is_out]
        states = [node.state for node in members]
        if any(node.asked for node in self._nodes):
            return "some requests are still pending"
        for node in members:
            # The replicated state doesn't show a stop until the node has proposed its drain.
            if node.is_stopping:
                return f"{node.name} is still stopping"
        for state in states:
            if state is None:
                return "some nodes are not running"
            # The holder of a suspect is rebalanced once the suspect is cleared.
            for suspect in state.rebalance_state.suspects:
                if suspect.times > 1:
                    return f"{suspect.resource} is suspected of crashing its holders"
            for id, wanted in self.acknowledged.items():
                if id not in self.uncertain and not _matches(state, id, wanted):
                    return f"{id} was acknowledged as {'added' if wanted else 'removed'}, but the state differs"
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
                return f"{id} is held but not defined"
        return ""

    def verdict(self) -> list[str]:
        self.look()
        wrong = [*self.violations, *self._third_party.violations]
        for node in self._nodes:
            if node.state is not None:
                wrong += [f"{node.name}: {problem}" for problem in node.version.check(node.state)]
        return wrong

    def _unbalanced(self) -> str:
        held = self._third_party.held()
        members = [node for node in self._nodes if not node.is_out]
        state = members[0].state
        loads = {node.member_name: sum(one[0].host is node.host for one in held.values()) for node in members}
        if state and _can_rebalance(state, loads, are_alike=self.nodes_are_alike):
            return f"the load is unbalanced: {[*loads.values()]}"
        return ""


def _can_rebalance(state: State, loads: Mapping[str, int], *, are_alike: bool) -> bool:
    """
    Return whether a resource should move to a less loaded node.

    A resource stays in place while it has a failure record from a live node (see `pydrm.agent.health.stability`), or
    if an operator moved it there, or to prevent oscillation. If nodes differ in capabilities or capacity,
    `invariants.check` verifies the balance.
    """
    capabilities = state.capabilities
    if not are_alike and (capabilities.capacities_differ or not capabilities.are_alike):
        return any(a.failed and not _is_pinned(state, a) for a in state.assignments.values())
    given_up = [a for a in state.assignments.values() if a.failed]
    measures = [loads]
    if given_up and protocol_active(state.settings, Since.STEADY_BALANCE):
        if not all(_is_pinned(state, a) for a in given_up):
            return True
        measures += _steady_loads(state, given_up)
    there = (a for a in state.assignments.values() if not a.previous and not former_holders(state, a.resource))
    if protocol_active(state.settings, Since.SOURCES_STAY):
        there = (a for a in there if not state.records[a.resource].definition.is_source)
    free = (a for a in there if not _is_pinned(state, a))
    donors = {a.holder.node for a in free if a.holder is not None and a.holder.node in loads}
    return any(all(one[donor] - one[other] > 1 for one in measures) for donor in donors for other in loads) or (
        len(measures) > 1 and waits(state)
    )


def _steady_loads(state: State, given_up: list[Assignment]) -> list[Mapping[str, int]]:
    """Return the loads without the resources that were *given_up*, and with each on the node that first did so."""
    others = Counter(a.holder.node for a in state.assignments.values() if a.holder is not None and not a.failed)
    return [others, others + Counter(one[0] for one in map(first_to_give_up, given_up) if state.is_current(one))]


def _is_pinned(state: State, assignment: Assignment) -> bool:
    """Return whether a failure record pins *assignment* for minutes. Other records are cleared once it stays open."""
    holder = assignment.holder
    failed_here = holder is not None and (holder.node, holder.incarnation) in assignment.failed
    return not failed_here and any(map(state.is_current, assignment.failed))


def _cluster_id(state: State) -> str:
    """Return the cluster id. A recovered cluster has a new id, and different entries at the same indexes."""
    return state.settings.cluster_id if state.settings is not None else ""


# Compare by value, not identity: a node may run another version of pydrm with its own classes.


def _matches(state: State, id: str, wanted: Resource | None) -> bool:
    record = state.records.get(id)
    if record is None:
        return wanted is None
    if wanted is None:
        # The record of a removed resource stays until its holder has closed it.
        return state.assignments[id, 0].phase.value == Phase.REMOVING.value and record.following is None
    # Compare resources, not definitions, because a node adds its own fields to a definition.
    return resource_of(record.following or record.definition) == wanted
