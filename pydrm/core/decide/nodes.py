"""Decisions about nodes: joins, leases, shutdown, capabilities, cordons, and forgetting nodes that are down."""

from msgspec.structs import replace

from pydrm.core.commands.nodes import Cordon, Describe, Drain, Expire, ForgetNode, Join, Renew, Resign, Uncordon
from pydrm.core.decide.decision import Decision, current, rejected
from pydrm.core.decide.placement.rebalance_delay import after_join, after_loss, after_uncordon, changes_to
from pydrm.core.decide.protocol import protocol_active
from pydrm.core.decide.settings import is_name
from pydrm.core.decide.timeline import after_renewal
from pydrm.core.protocol_history import Since
from pydrm.core.state.changes import (
    Change,
    ClockRead,
    Cordoned,
    Described,
    LeaseEnded,
    NodeChanged,
    NodeForgotten,
    SessionEnded,
    Uncordoned,
    WatermarkDropped,
)
from pydrm.core.state.records import nodes as records
from pydrm.core.state.records.capabilities import Capabilities
from pydrm.core.state.records.nodes import Node, NodeState, Role
from pydrm.core.state.records.requirements import labels_of
from pydrm.core.state.records.settings import Settings
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State

LEFT_KEPT = 100
CAPACITY_MAX = 1_000_000


def decide_join(state: State, command: Join) -> Decision:
    settings = state.settings
    if settings is None:
        return rejected(Reason.NOT_FORMED)
    rejection = _join_rejection(settings, command)
    if rejection is not None:
        return Decision(rejection)
    old = state.nodes.get(command.node)
    if old is not None and old.nonce == command.nonce:
        if old.is_alive:
            return Decision(Done(number=old.incarnation))
        return rejected(Reason.STALE, "the lease of this process has ended")
    if command.replaces != (old.incarnation if old else 0):
        return rejected(Reason.STALE, f"{command.node} is at incarnation {old.incarnation if old else 0}")
    changes: list[Change] = []
    rebalance_state = state.rebalance_state
    if old is not None and old.is_alive:
        if not command.directory or command.directory != old.directory:
            return rejected(Reason.LEASE_RUNNING, f"the lease of {command.node}'s former process has not ended")
        changes += end_lease(old)
        rebalance_state = after_loss(state, old)
    changes += changes_to(state, after_join(state, command.node, rebalance_state))
    joined = Node(
        name=command.node,
        incarnation=state.next_incarnation,
        nonce=command.nonce,
        state=NodeState.ALIVE,
        count=0,
        ttl_ms=settings.lease_ttl_ms,
        directory=command.directory,
        address=command.address,
        protocol=command.protocol,
        role=command.role,
    )
    changes.append(NodeChanged(joined))
    former = sorted(by for by in state.watermarks if by[0] == command.node and by not in state.index.handles)
    changes += [WatermarkDropped(*by) for by in former]
    return Decision(Done(number=joined.incarnation), (*changes, *surplus(state, command.node)))


def _join_rejection(settings: Settings, command: Join) -> Rejected | None:
    """Return the rejection of a process whose configuration does not match the cluster, or None."""
    # A node that is configured as a voter may join, and hold resources, before it is added to the voters.
    if command.role is Role.WORKER and settings.voter(command.node) is not None:
        return Rejected(Reason.INVALID, f"{command.node} is a voter of {settings.cluster_id} and cannot be a worker")
    if not is_name(command.node):
        return Rejected(Reason.INVALID, f'no node can be called "{command.node}"')
    if command.protocol < settings.protocol:
        return Rejected(
            Reason.TOO_OLD,
            f"{command.node} speaks protocol {command.protocol} and the cluster {settings.protocol}; "
            f"install a newer pydrm on {command.node}",
        )
    if command.lease_ttl_ms != settings.lease_ttl_ms:
        return Rejected(
            Reason.SETTINGS_DIFFER,
            f"lease_ttl is {settings.lease_ttl_ms / 1000} s in this cluster, not {command.lease_ttl_ms / 1000} s",
        )
    return None


def decide_renew(state: State, command: Renew) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    if command.count <= node.count:
        return rejected(Reason.STALE, f"renewal {node.count} was applied first")
    renewed = NodeChanged(replace(node, count=command.count, ttl_ms=command.ttl_ms))
    if not command.wall_ms:
        return Decision(Done(), (renewed,))
    return Decision(Done(), (renewed, ClockRead(node.name, command.wall_ms), *after_renewal(state, command)))


def decide_expire(state: State, command: Expire) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    if command.count != node.count:
        return rejected(Reason.STALE, f"renewal {node.count} was applied first")
    return Decision(Done(), (*changes_to(state, after_loss(state, node)), *end_lease(node)))


def decide_drain(state: State, command: Drain) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    if node.state is NodeState.DRAINING:
        return Decision(Done())
    return Decision(Done(), (NodeChanged(replace(node, state=NodeState.DRAINING)),))


def decide_resign(state: State, command: Resign) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    return Decision(Done(), end_lease(node))


def end_lease(node: Node) -> tuple[Change, ...]:
    """Return the changes that end the node's lease and its client session."""
    return (
        LeaseEnded(replace(node, state=NodeState.LEFT)),
        SessionEnded(node.name, node.incarnation),
    )


def decide_describe(state: State, command: Describe) -> Decision:
    """
    Record the capabilities of a node: its kinds, callbacks, labels and capacity. Since protocol 2.

        Rule 1.  A node reports its capabilities in a separate command after each join, and whenever they change.
        Rule 2.  A node that has not reported may hold any resource, except one that requires labels: once other nodes
                 have reported theirs, it is not assumed to have them.
        Rule 3.  Capabilities are stored by node name, until the next process reports different ones. That process gets
                 no resource that requires labels before it has reported, because it may run elsewhere.

    `placement.candidates` applies these rules. Before protocol 3, it trusts the labels of the previous process.
    """
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    if labels_of(command.labels) is None:
        return rejected(Reason.INVALID, f"the labels of {command.node} are no table of short texts")
    if not 1 <= command.capacity <= CAPACITY_MAX:
        return rejected(Reason.INVALID, f"the capacity of {command.node} is not from 1 to {CAPACITY_MAX} thousandths")
    capabilities = capabilities_of(
        command if protocol_active(state.settings, Since.APPLY_ON_DEPLOY) else replace(command, config="")
    )
    if state.capabilities.get(command.node) == capabilities:
        return Decision(Done(unchanged=1))
    return Decision(Done(updated=1), (Described(capabilities),))


def capabilities_of(command: Describe) -> Capabilities:
    """Convert *command* to the capabilities that the state stores."""
    kinds, callbacks, hooks = [tuple(sorted({*names})) for names in (command.kinds, command.callbacks, command.hooks)]
    labels = tuple(sorted(command.labels.items()))
    return Capabilities(
        command.node, command.incarnation, kinds, callbacks, hooks, labels, command.capacity, command.config
    )


def decide_cordon(state: State, command: Cordon) -> Decision:
    """
    Take a node out of service temporarily, while its process keeps running. Since protocol 2.

        Rule 1.  A cordoned node gets no resource that another node can hold. A resource that only cordoned nodes can
                 hold still goes to one of them, because leaving it unassigned is worse.
        Rule 2.  A cordoned node keeps its resources, and is excluded from rebalancing. Each resource of a drained node
                 moves as soon as an uncordoned node can hold it.
        Rule 3.  A cordon is stored by node name, so it survives restarts. It ends with `Uncordon`, or when the node is
                 forgotten.
        Rule 4.  After an uncordon, rebalancing is delayed as it is after a join: see `placement.rebalance_delay`.
    """
    voters = state.settings.voters if state.settings is not None else ()
    known = sorted({*state.nodes, *(voter.name for voter in voters)})
    if command.node not in known:
        return rejected(Reason.NOT_FOUND, f"no node is called {command.node}; there are {', '.join(known)}")
    old = state.cordons.get(command.node)
    if old is not None and old.drains == command.drains:
        return Decision(Done(unchanged=1))
    since_ms = old.since_ms if old is not None else state.wall_ms
    return Decision(Done(updated=1), (Cordoned(records.Cordon(command.node, command.drains, since_ms)),))


def decide_uncordon(state: State, command: Uncordon) -> Decision:
    if command.node not in state.cordons:
        if command.node in state.nodes:
            return Decision(Done(unchanged=1))
        return rejected(Reason.NOT_FOUND, f"no node is called {command.node}")
    return Decision(
        Done(updated=1), (Uncordoned(command.node), *changes_to(state, after_uncordon(state, command.node)))
    )


def decide_forget_node(state: State, command: ForgetNode) -> Decision:
    node = state.nodes.get(command.node)
    if node is None:
        return rejected(Reason.NOT_FOUND, f"no node is called {command.node}")
    if node.incarnation != command.incarnation:
        return rejected(Reason.STALE, f"{node.name} is at incarnation {node.incarnation}")
    if state.settings is not None and state.settings.voter(node.name) is not None:
        return rejected(Reason.INVALID, f"{node.name} has a vote: pydrm nodes remove {node.name}")
    if node.is_alive:
        return rejected(Reason.INVALID, f"{node.name} is alive: stop it first")
    if node.name in _with_handles(state):
        return rejected(Reason.INVALID, f"{node.name} may still have resources open; try again when others hold them")
    return Decision(Done(removed=1), _forget(state, [node]))


def surplus(state: State, joining: str) -> tuple[Change, ...]:
    """
    Return the changes that forget all but the newest `LEFT_KEPT` non-voting nodes that are down.

    A non-voting node may have a new name at each start, so their records would otherwise accumulate.
    """
    settings = state.settings
    if settings is None or not protocol_active(settings, Since.FORGET_NODES) or len(state.nodes) <= LEFT_KEPT:
        return ()
    kept = {joining, *(voter.name for voter in settings.voters)}
    left = [node for node in state.nodes.values() if not node.is_alive and node.name not in kept]
    if len(left) <= LEFT_KEPT:
        return ()
    busy = _with_handles(state)
    oldest = sorted(left, key=lambda node: node.incarnation)[:-LEFT_KEPT]
    return _forget(state, [node for node in oldest if node.name not in busy])


def _with_handles(state: State) -> set[str]:
    """Return the names of the nodes that may still have a handle, including force-released ones."""
    return {name for name, _ in state.index.handles}


def _forget(state: State, nodes: list[Node]) -> tuple[Change, ...]:
    names = {node.name for node in nodes}
    watermarks = sorted(by for by in state.watermarks if by[0] in names)
    return (*(WatermarkDropped(*by) for by in watermarks), *(NodeForgotten(node.name) for node in nodes))
