"""
Decides when the cluster rebalances, and which nodes are included.

    Rule 1.  After a join, rebalancing is delayed until no node has joined for a while (`Even`). In a rolling restart
             each node comes back empty and takes everything that the next one hands over, so most resources move only
             once.
    Rule 2.  There is no delay if fewer than half of the nodes stayed up, as after a first start or an outage.
    Rule 3.  A node that crashes repeatedly, while most others do not, is avoided (`avoided`): until `Trust`, it
             gets no resource that another node can hold. This never applies to half of the nodes or more.
    Rule 4.  Unassigned resources, and those that a node hands over, are placed without delay.
    Rule 5.  A cordoned node is excluded. An uncordon delays rebalancing as a join does.
    Rule 6.  A node that holds a resource that may crash it is avoided: see `isolation`.
    Rule 7.  If any node has reported its capabilities, a new node is excluded until it has too: see
            `nodes.decide_describe`.
    Rule 8.  An impaired node is avoided, and a possibly impaired one is excluded: see `impairments`.

The state machine has no timers. The leader measures the delays (`agent.leader.rebalancing`) and proposes `Even` and
`Trust`. The clock readings in renewals are used only to determine whether crashes are close together.

Since protocol 2. Under protocol 1, every join triggers rebalancing immediately.
"""

from msgspec.structs import replace

from pydrm.core.commands.nodes import Even, Trust
from pydrm.core.decide.decision import Decision, rejected
from pydrm.core.decide.placement.isolation import active_suspects, isolated, suspects_after
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import Change, RebalanceStateChanged
from pydrm.core.state.records.nodes import Node, NodeState
from pydrm.core.state.records.rebalancing import RebalanceState, Unstable
from pydrm.core.state.responses import Done, Reason
from pydrm.core.state.state import State

LOSSES_MIN = 3
LOSSES_WITHIN_MS = 10 * 60_000


def waits(state: State) -> bool:
    """Return whether rebalancing is delayed because a node has joined (rule 1). Thread-safe."""
    counted = state.rebalance_state.counted
    if not counted:
        return False
    # An avoided node may rejoin repeatedly and gets no resources anyway, so it must not delay rebalancing.
    apart = _avoided_or_cordoned(state)
    uncordoned = state.rebalance_state.uncordoned
    return any(
        node.is_alive and (node.incarnation > counted or node.name in uncordoned) and node.name not in apart
        for node in list(state.nodes.values())
    )


def flapping(state: State) -> tuple[str, ...]:
    """Return the nodes that are excluded from rebalancing (rules 3 and 5 to 8)."""
    apart = (*_avoided_or_cordoned(state), *state.impairments)
    return (*apart, *silent(state)) if state.capabilities else apart


def _avoided_or_cordoned(state: State) -> tuple[str, ...]:
    return (*avoided(state), *dict(state.cordons)) if state.cordons else avoided(state)


def silent(state: State) -> list[str]:
    """Return the live nodes that have not reported their capabilities yet. Thread-safe."""
    reported = {name: capabilities.incarnation for name, capabilities in dict(state.capabilities).items()}
    nodes = dict(state.nodes)
    return [name for name, node in nodes.items() if node.is_alive and reported.get(name) != node.incarnation]


def avoided(state: State) -> tuple[str, ...]:
    """Return the live nodes that placement uses only as a last resort (rules 3, 6 and 8). Thread-safe."""
    return (*_crashing(state), *impaired(state)) if state.impairments else _crashing(state)


def impaired(state: State) -> tuple[str, ...]:
    """Return the live nodes that cannot open resources that work elsewhere (rule 8). Thread-safe."""
    nodes = [state.nodes.get(name) for name, impairment in state.impairments.items() if impairment.reason]
    return tuple([node.name for node in nodes if node is not None and node.is_alive])


def _crashing(state: State) -> tuple[str, ...]:
    if not state.rebalance_state.unstable:
        return ()
    apart = isolated(state)
    alive_nodes = [name for name, node in dict(state.nodes).items() if node.is_alive]
    names = tuple([one.node for one in state.rebalance_state.unstable if one.avoided and one.node in alive_nodes])
    if 2 * len(names) >= len(alive_nodes):
        return apart
    return (*names, *[name for name in apart if name not in names]) if apart else names


def decide_rebalance(state: State, command: Even) -> Decision:
    if command.through != state.next_incarnation - 1:
        return rejected(Reason.STALE, f"incarnation {state.next_incarnation - 1} has joined since")
    alive_nodes = sum(node.is_alive for node in state.nodes.values())
    losses = _newest_loss(state.rebalance_state)
    rebalance_state = RebalanceState(
        command.through, alive_nodes, state.rebalance_state.unstable, losses, suspects=active_suspects(state)
    )
    return Decision(Done(), changes_to(state, rebalance_state))


def decide_trust(state: State, command: Trust) -> Decision:
    unstable = _of(state, command.node)
    if unstable is None or not unstable.avoided:
        return rejected(Reason.STALE, f"{command.node} is not passed over")
    if unstable.number != command.number:
        return rejected(Reason.STALE, f"{command.node} has lost its lease again")
    return Decision(Done(), changes_to(state, _with(state.rebalance_state, replace(unstable, avoided=False))))


def after_join(state: State, node: str, rebalance_state: RebalanceState) -> RebalanceState:
    """Return *rebalance_state* updated for the join of *node*, given the *state* before the join (rule 2)."""
    alive_nodes = sum(other.is_alive for name, other in state.nodes.items() if name != node)
    # After a cluster-wide power failure, the first nodes are back before the leases of the others expire.
    lost = sum(one.number > rebalance_state.losses for one in rebalance_state.unstable)
    stayed = min(alive_nodes, rebalance_state.nodes - lost)
    return (
        replace(rebalance_state, counted=0)
        if rebalance_state.counted and 2 * stayed < rebalance_state.nodes
        else rebalance_state
    )


def after_loss(state: State, node: Node) -> RebalanceState:
    """Return the rebalancing state after *node* loses its lease without resigning, given the prior *state* (rule 3)."""
    cordon = state.cordons.get(node.name)
    hands_over = node.state is NodeState.DRAINING or (cordon is not None and cordon.drains)
    has_handed_over = hands_over and not state.held_count(node.name, node.incarnation)
    if has_handed_over or not protocol_active(state.settings, Since.DELAYED_REBALANCING):
        return state.rebalance_state
    now_ms = state.wall_ms
    kept = [_recent(one, now_ms) for one in state.rebalance_state.unstable if one.node in state.nodes]
    counts = {one.node: len(one.losses_ms) for one in kept}
    losses_ms = (*next((one.losses_ms for one in kept if one.node == node.name), ()), now_ms)
    others = [counts.get(name, 0) for name, other in state.nodes.items() if other.is_alive and name != node.name]
    # The median, or the upper one of two. So half of the nodes are never above it.
    most = sorted([*others, len(losses_ms)])[(len(others) + 1) // 2]
    number = _newest_loss(state.rebalance_state) + 1
    mine = Unstable(node.name, losses_ms, len(losses_ms) - most >= LOSSES_MIN, number)
    unstable = tuple([one for one in kept if one.losses_ms or one.avoided])
    rebalance_state = replace(state.rebalance_state, unstable=unstable, suspects=suspects_after(state, node))
    return _with(rebalance_state, mine)


def after_uncordon(state: State, node: str) -> RebalanceState:
    """Return the rebalancing state after *node* is uncordoned."""
    rebalance_state = state.rebalance_state
    return (
        replace(rebalance_state, uncordoned=tuple(sorted({*rebalance_state.uncordoned, node})))
        if rebalance_state.counted
        else rebalance_state
    )


def forget_cleared(state: State, limit: int) -> tuple[Change, ...]:
    """
    Drop the suspects whose holders have survived long enough. Otherwise their next move would revive the suspicion.
    """
    return changes_to(state, replace(state.rebalance_state, suspects=active_suspects(state)))


def changes_to(state: State, rebalance_state: RebalanceState) -> tuple[Change, ...]:
    return (RebalanceStateChanged(rebalance_state),) if rebalance_state != state.rebalance_state else ()


def _newest_loss(rebalance_state: RebalanceState) -> int:
    return max([rebalance_state.losses, *(one.number for one in rebalance_state.unstable)])


def _recent(unstable: Unstable, now_ms: int) -> Unstable:
    losses_ms = tuple([at_ms for at_ms in unstable.losses_ms if now_ms - at_ms < LOSSES_WITHIN_MS])
    return replace(unstable, losses_ms=losses_ms)


def _of(state: State, node: str) -> Unstable | None:
    return next((one for one in state.rebalance_state.unstable if one.node == node), None)


def _with(rebalance_state: RebalanceState, unstable: Unstable) -> RebalanceState:
    others = [one for one in rebalance_state.unstable if one.node != unstable.node]
    return replace(rebalance_state, unstable=tuple(sorted([*others, unstable], key=lambda one: one.node)))
