"""
Determines which nodes are eligible to hold a resource.

Placement, moves and quarantine all use this module, so a new constraint needs to be added in only one place.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from copy import copy
from functools import cached_property

from pydrm.core.decide.placement.isolation import is_confirmed_suspect, isolated, protected_voters, suspected, withheld
from pydrm.core.decide.placement.loads import KindCounts, Loads
from pydrm.core.decide.placement.rebalance_delay import avoided, flapping, impaired, silent
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.assignments import Assignment
from pydrm.core.state.records.budgets import CONNECTIONS_MAX
from pydrm.core.state.records.capabilities import CAPACITY_ONE
from pydrm.core.state.records.nodes import Node, NodeState
from pydrm.core.state.records.requirements import Requirements
from pydrm.core.state.state import State


def accepts(node: Node) -> bool:
    """Return whether *node* can be assigned resources: it has a lease and is not shutting down."""
    return node.state is NodeState.ALIVE


class Candidates:
    """
    The nodes that can be assigned resources in a given state.

    Almost every resource can go to any node. So the methods return the few nodes that are ineligible, which is free
    when there are none.

    Attributes:
        nodes: The nodes by name, sorted.
        avoided: The nodes that are used only as a last resort: see `rebalance_delay`.
        suspects: The resources that may crash their holders, by id: see `isolation`.
        cordoned, drained: The cordoned nodes, and the subset that is being drained.
        capacities: The capacities by node name, or None if all have the default.
        differ: Whether some nodes may be eligible for resources that others are not.
        spreads: Whether anti-affinity (`apart`) is enabled.

    Args:
        needs: Returns the requirements of a resource, for definitions that are not in *state* yet.
    """

    def __init__(self, state: State, needs: Callable[[str], Requirements] | None = None) -> None:
        self.avoided = avoided(state)
        self.suspects = {one.resource: one for one in suspected(state)} if state.rebalance_state.suspects else {}
        self._isolated = isolated(state) if self.suspects else ()
        self._withheld = withheld(state) if state.rebalance_state.suspects else {}
        # Copies, because this also runs on other threads.
        self.nodes = {name: node for name, node in sorted(dict(state.nodes).items()) if accepts(node)}
        cordons = dict(state.cordons)
        self.cordoned = tuple([name for name in sorted(cordons) if name in self.nodes]) if cordons else ()
        self.drained = tuple([name for name in self.cordoned if cordons[name].drains]) if cordons else ()
        self.capacities: dict[str, int] | None = None
        self._state = state
        self._needs = needs or state.needs
        self._silent: tuple[str, ...] = ()
        if state.capabilities and protocol_active(state.settings, Since.CURRENT_LABELS):
            self._silent = tuple(sorted(name for name in silent(state) if name in self.nodes))
        elif state.capabilities:
            self._silent = tuple([name for name in self.nodes if name not in state.capabilities])
        if state.capabilities.capacities_differ:
            reported = {name: state.capabilities.get(name) for name in self.nodes}
            self.capacities = {
                name: capabilities.capacity if capabilities else CAPACITY_ONE for name, capabilities in reported.items()
            }
        self.spreads = protocol_active(state.settings, Since.PLACEMENT_CONSTRAINTS)
        self._accepting = self.nodes
        self._are_equal = not (self.capacities or self.cordoned or self.avoided or self.suspects or self._withheld)
        self.differ = (
            bool(state.index.anti_affinity_peers.counts) or bool(self._silent) or not state.capabilities.are_alike
        )

    def track(self, loads: dict[str, int]) -> Loads:
        """Return a `Loads` that starts at *loads*, with these nodes' capacities and kinds."""
        return Loads(loads, self.capacities, self.kind_counts())

    def kind_counts(self) -> KindCounts | None:
        """Return a copy of `Index.kinds`, or None if the active protocol ignores kinds. Thread-safe."""
        if not protocol_active(self._state.settings, Since.SPREAD_KINDS):
            return None
        return {kind: dict(counts) for kind, counts in dict(self._state.index.kinds).items()}

    def kind_of(self, assignment: Assignment) -> str:
        return self._needs(assignment.resource).kind

    def choose(self, loads: Loads, assignment: Assignment, previous: str) -> str | None:
        """
        Return the least loaded eligible node, preferring *previous* on a tie; None if there is none.

        An avoided node is preferred to one that has given up on the resource, which is preferred to none.
        """
        needs = self._needs(assignment.resource)
        if self._is_unconstrained(assignment, needs):
            return loads.least(previous, kind=needs.kind)
        excluded = self.excluded_or_cordoned(assignment) if self.cordoned else self.excluded(assignment)
        protected = self._withheld.get(assignment.resource, ())
        excluded = (*excluded, *protected)
        if self.suspects and assignment.resource in self.suspects:
            return self._isolate(loads, assignment, previous, excluded)
        if protected or (not assignment.failed and not self.avoided):
            return self._min(loads, assignment, previous, excluded)
        tried = self.excluded_or_tried(assignment)
        unwanted = [self._or_avoided(assignment.group, tried), tried, excluded]
        if assignment.failed and protocol_active(self._state.settings, Since.IMPAIRED_NODES):
            # Every node has given up. One that always fails has the least load, and must not get every retry.
            healthy = (*excluded, *impaired(self._state))
            unwanted[2:2] = [(*healthy, assignment.failed[-1][0]), healthy]
        chosen = (self._min(loads, assignment, previous, names) for names in unwanted)
        return next((name for name in chosen if name is not None), None)

    def _is_unconstrained(self, assignment: Assignment, needs: Requirements) -> bool:
        """Return whether load is the only criterion for placing *assignment*."""
        if not self._are_equal or assignment.excluded or assignment.failed or assignment.group in self._state.per_node:
            return False
        if not self.spreads and not self._state.capabilities:
            return True
        return not needs.apart and not self.ineligible(needs)

    def _isolate(self, loads: Loads, assignment: Assignment, previous: str, excluded: Sequence[str]) -> str | None:
        """
        Choose a node for a suspected resource, and avoid that node for other resources from now on.

        Two suspects go to different nodes, so that the next crash clears one of them.
        """
        unwanted = self._or_avoided(assignment.group, excluded)
        suspect = self.suspects[assignment.resource]
        if is_confirmed_suspect(suspect):
            excluded = (*excluded, *protected_voters(self._state, suspect))
            unwanted = (*excluded, *self._isolated)
        name = self._min(loads, assignment, previous, unwanted) or self._min(loads, assignment, previous, excluded)
        if name is not None:
            self._isolated = (*self._isolated, name)
            self.avoided = (*self.avoided, name)
        return name

    def next_after_drain(self, loads: Loads, assignment: Assignment) -> str | None:
        """Return the node that takes over from a draining one. `choose` decides again if the holder releases first."""
        needs = self._needs(assignment.resource)
        if self._is_unconstrained(assignment, needs):
            return loads.least("", kind=needs.kind)
        excluded = (*self.excluded_or_cordoned(assignment), *self._withheld.get(assignment.resource, ()))
        with_avoided = self._or_avoided(assignment.group, excluded)
        return self._min(loads, assignment, "", with_avoided) or self._min(loads, assignment, "", excluded)

    def _or_avoided(self, group: str, excluded: Sequence[str]) -> Sequence[str]:
        """Return *excluded* plus the avoided nodes, unless only those have room for another resource of *group*."""
        names = (*excluded, *self.avoided)
        # A node without room could not open it, and would have to release it for one of these.
        return (
            excluded
            if self.avoided and not self._with_capacity(group, names) and self._with_capacity(group, excluded)
            else names
        )

    def _min(self, loads: Loads, assignment: Assignment, previous: str, excluded: Sequence[str]) -> str | None:
        """Return the least loaded node not in *excluded*, among those with room and the fewest anti-affinity peers."""
        if assignment.group in self._state.per_node and (with_room := self._with_capacity(assignment.group, excluded)):
            excluded = (*excluded, *[name for name in self.nodes if name not in with_room])
        needs = self._needs(assignment.resource)
        apart = needs.apart if self.spreads else ""
        if apart:
            eligible = [name for name in self.nodes if name not in excluded]
            near = {name: self.anti_affinity_peers(apart, name) for name in eligible}
            fewest = min(near.values(), default=0)
            excluded = (*excluded, *[name for name in eligible if near[name] > fewest])
        name = loads.least(previous, excluded, assignment.weight, needs.kind)
        if apart and name is not None:
            self.record_move(apart, None, name)
        if name is not None and assignment.group in self._state.per_node:
            self.reserve_capacity(assignment.group, name)
        return name

    def _with_capacity(self, group: str, excluded: Sequence[str]) -> list[str]:
        """Return the nodes not in *excluded* that have room for another connection of *group*."""
        return [name for name in self.nodes if name not in excluded and self.room(group, name) > 0]

    def reserve_capacity(self, group: str, name: str) -> None:
        """Reserve a connection of *group* on the node, for a placement that is not in the state yet."""
        self._taken[group, name] += 1

    def room(self, group: str, name: str) -> int:
        """Return how many more resources of *group* the node can connect. The result may be negative."""
        limit = self._state.per_node.get(group)
        if limit is None:
            return CONNECTIONS_MAX
        return limit - self._state.index.groups.get(group, {}).get(name, 0) - self._taken[group, name]

    @cached_property
    def places(self) -> dict[str, str]:
        """The zone of each node, or its name if it has none."""
        return {name: self._state.capabilities.zones.get(name, name) for name in self._accepting}

    @cached_property
    def _taken(self) -> Counter[tuple[str, str]]:
        """The number of placements by this object that are not in the state yet, by (group, node)."""
        return Counter()

    @cached_property
    def _anti_affinity_counts(self) -> dict[str, Counter[str]]:
        """The size of each anti-affinity group per zone or node, including moves that are not in the state yet."""
        return {}

    def anti_affinity_peers(self, apart: str, name: str) -> int:
        """Return the number of resources of anti-affinity group *apart* on the node, or in its zone if it has one."""
        return self._anti_affinity_by_place(apart)[self.places[name]]

    def _anti_affinity_by_place(self, apart: str) -> Counter[str]:
        counts = self._anti_affinity_counts.get(apart)
        if counts is None:
            counts = self._anti_affinity_counts[apart] = self._state.index.anti_affinity_peers.by_place(
                apart, self.places
            )
        return counts

    def record_move(self, apart: str, donor: str | None, receiver: str) -> None:
        """Count a resource on its next node now, because more may be placed before the state is updated."""
        counts = self._anti_affinity_by_place(apart)
        counts[self.places[receiver]] += 1
        if donor is not None:
            counts[self.places[donor]] -= 1

    def may_move_to(self, needs: Requirements, donor: str, receiver: str) -> bool:
        """Return whether *receiver* meets *needs* and has fewer anti-affinity peers of the resource than *donor*."""
        if receiver in self.ineligible(needs):
            return False
        if not needs.apart or not self.spreads or self.places[donor] == self.places[receiver]:
            return True
        return self.anti_affinity_peers(needs.apart, receiver) < self.anti_affinity_peers(needs.apart, donor)

    def without_flapping(self) -> Candidates:
        """Return these candidates without the nodes that are excluded from rebalancing."""
        apart = flapping(self._state)
        if not apart:
            return self
        with_avoided = copy(self)
        with_avoided.nodes = {name: node for name, node in self.nodes.items() if name not in apart}
        return with_avoided

    def excluded(self, assignment: Assignment) -> tuple[str, ...]:
        """
        Return the nodes that must not hold the resource.

        They either do not meet its requirements, or may still have a handle after a forced release.
        """
        ineligible = self.ineligible(self._needs(assignment.resource)) if self._state.capabilities else ()
        if not assignment.excluded:
            return ineligible
        excluded = [(holder.node, holder.incarnation) for holder in assignment.excluded]
        return (*ineligible, *[name for name, incarnation in excluded if self._is_current(name, incarnation)])

    def ineligible(self, needs: Requirements) -> tuple[str, ...]:
        """Return the nodes that do not meet *needs*, according to their reported capabilities."""
        if not self._state.capabilities:
            return ()
        lacking = self._state.capabilities.lacking(needs)
        unknown = self._silent if needs.labels and self._state.capabilities.counts_labels else ()
        return (*lacking, *unknown) if unknown else lacking

    def is_unplaceable(self, needs: Requirements) -> bool:
        """Return whether no candidate meets *needs*."""
        ineligible = self.ineligible(needs)
        return bool(ineligible) and all(name in ineligible for name in self.nodes)

    def placeable(self) -> Collection[Requirements]:
        """Return the requirements of the waiting resources that some candidate meets, in no particular order."""
        basis = (self._state.capabilities.revision, self._silent, *self.nodes)
        index = self._state.index
        return index.placeable.passing(index.waiting, lambda needs: not self.is_unplaceable(needs), basis)

    def only_cordoned_fit(self, needs: Requirements) -> bool:
        """Return whether every node that meets *needs* is cordoned."""
        ineligible = self.ineligible(needs)
        return all(name in ineligible or name in self.cordoned for name in self.nodes)

    @cached_property
    def full_groups(self) -> frozenset[str]:
        """The groups for which every uncordoned node is at its connection limit."""
        others = [name for name in self.nodes if name not in self.cordoned]
        groups = list(self._state.per_node)
        return frozenset(group for group in groups if all(self.room(group, name) <= 0 for name in others))

    def only_has_full_groups(self, name: str) -> bool:
        """Return whether all resources of the node belong to `full_groups`, without inspecting each one."""
        groups = self._state.index.groups
        full = sum(groups.get(group, {}).get(name, 0) for group in self.full_groups)
        return 0 < full == self._state.held_count(name, self.nodes[name].incarnation) and not self._state.index.dead

    def lacks(self, name: str, needs: Requirements) -> str:
        """Describe the requirement that the node does not meet, such as "no label region"; "" if it meets all."""
        if lacks := self._state.capabilities.lacks(name, needs):
            return lacks
        return "yet to say which labels it has" if name in self.ineligible(needs) else ""

    def relative(self, name: str, load: int) -> int:
        """Return *load* relative to the node's capacity. The result is meaningful only in comparisons."""
        return load if self.capacities is None else load * 10**9 // self.capacities[name]

    def place_of(self, name: str, load: int) -> tuple[int, int]:
        """Return the node's (load, capacity), for `loads.difference`."""
        return load, 1 if self.capacities is None else self.capacities[name]

    def excluded_or_cordoned(self, assignment: Assignment) -> tuple[str, ...]:
        """
        Return `excluded` plus the cordoned nodes if that leaves a candidate, or else plus the drained ones if that
        does.
        """
        excluded = self.excluded(assignment)
        for cordoned in (self.cordoned, self.drained) if self.cordoned else ():
            names = (*excluded, *cordoned)
            if any(name not in names for name in self.nodes):
                return names
        return excluded

    def excluded_or_tried(self, assignment: Assignment) -> tuple[str, ...]:
        """Return `excluded_or_cordoned` plus the nodes that have given up on the resource since it last stayed open."""
        tried = [name for name, incarnation in assignment.failed if self._is_current(name, incarnation)]
        return (*self.excluded_or_cordoned(assignment), *tried)

    def move_blocker(self, assignment: Assignment, name: str) -> str:
        """
        Return the reason why an operator cannot move the resource to node *name*, or "" if that is possible.

        The message is part of replicated rejections, so changing it needs a new protocol.
        """
        if name not in self.nodes:
            return "it does not run, or stops"
        if name in self.cordoned:
            return f"it is cordoned; to end that: pydrm uncordon {name}"
        if lacks := self.lacks(name, self._needs(assignment.resource)):
            return f"it has {lacks}"
        if name in self.excluded(assignment):
            return "it was taken from there by force, and may still be open"
        if self.room(assignment.group, name) <= 0:
            return f"it has as many connections of {assignment.group} as each node may have"
        return ""

    def _is_current(self, name: str, incarnation: int) -> bool:
        node = self.nodes.get(name)
        return node is not None and node.incarnation == incarnation
