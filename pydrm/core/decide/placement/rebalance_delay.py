"""
When a node gets its share of the resources. This is the one place that decides it.

    Rule 1.  A node that has joined waits for its share until no node has joined for a while: `Even`. Meanwhile nothing
             is moved for the sake of the load. In a rolling restart each node comes back empty, so it gets all that
             the next one hands over, and most resources move once.
    Rule 2.  It does not wait if fewer than half of the nodes had stayed: after a first start or an outage.
    Rule 3.  A node that ends again and again without handing over, while most others do not, is passed over: it gets
             nothing that another node can hold, until `Trust`. That is never so for half of the nodes or more.
    Rule 4.  What has no holder never waits, nor does what a node hands over.
    Rule 5.  A cordoned node takes no part. When its cordon ends, it waits for its share as if it had joined.
    Rule 6.  A node that holds a resource which may end it is passed over: see `isolation`.
    Rule 7.  A node that has joined takes no part before it has said what it can hold, if any node has: see `traits`.
    Rule 8.  A node that is impaired is passed over, and one that may be takes no part: see `impairments`.

The state has no clock. The leader counts the time (`agent.leader.rebalancing`), and proposes Even and Trust. Only
whether
losses lie close together follows from the time that nodes tell with their renewals.

All of this counts from protocol 2 on. Before, each node gets its share as soon as it joins.
"""

from __future__ import annotations

from msgspec.structs import replace

from pydrm.core.commands.nodes import Even, Trust
from pydrm.core.decide.decision import Decision, refused
from pydrm.core.decide.placement.isolation import isolated, still_noted, suspects_after
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.changes import Change, EvennessChanged
from pydrm.core.state.records.nodes import Node, NodeState
from pydrm.core.state.records.rebalancing import Evenness, Unstable
from pydrm.core.state.state import State

LOSSES_MIN = 3
LOSSES_WITHIN_MS = 10 * 60_000


def waits(state: State) -> bool:
    """Whether a node has joined that is to get its share later (rule 1). Call it on any thread."""
    counted = state.evenness.counted
    if not counted:
        return False
    # A node that is passed over may join again and again, and gets nothing anyway.
    apart = _set_apart(state)
    uncordoned = state.evenness.uncordoned
    return any(
        node.lives and (node.incarnation > counted or node.name in uncordoned) and node.name not in apart
        for node in list(state.nodes.values())
    )


def unsteady(state: State) -> tuple[str, ...]:
    """The nodes that nothing is moved to, or from, for the sake of the load (rules 3 and 5 to 8)."""
    apart = (*_set_apart(state), *state.impairments)
    return (*apart, *silent(state)) if state.traits else apart


def _set_apart(state: State) -> tuple[str, ...]:
    return (*passed_over(state), *state.cordons) if state.cordons else passed_over(state)


def silent(state: State) -> list[str]:
    """The living nodes that have yet to say what they can hold."""
    said = {name: traits.incarnation for name, traits in state.traits.items()}
    return [name for name, node in state.nodes.items() if node.lives and said.get(name) != node.incarnation]


def passed_over(state: State) -> tuple[str, ...]:
    """The living nodes that get nothing that another one can hold (rules 3, 6 and 8). Call it on any thread."""
    return (*_crashing(state), *impaired(state)) if state.impairments else _crashing(state)


def impaired(state: State) -> tuple[str, ...]:
    """The living nodes that cannot open resources that work elsewhere (rule 8). Call it on any thread."""
    nodes = [state.nodes.get(name) for name, impairment in state.impairments.items() if impairment.reason]
    return tuple([node.name for node in nodes if node is not None and node.lives])


def _crashing(state: State) -> tuple[str, ...]:
    if not state.evenness.unstable:
        return ()
    apart = isolated(state)
    living = [name for name, node in list(state.nodes.items()) if node.lives]
    names = tuple([one.node for one in state.evenness.unstable if one.passed_over and one.node in living])
    if 2 * len(names) >= len(living):
        return apart
    return (*names, *[name for name in apart if name not in names]) if apart else names


def decide_even(state: State, command: Even) -> Decision:
    if command.through != state.next_incarnation - 1:
        return refused(Reason.STALE, f"incarnation {state.next_incarnation - 1} has joined since")
    living = sum(node.lives for node in state.nodes.values())
    losses = _newest_loss(state.evenness)
    evenness = Evenness(command.through, living, state.evenness.unstable, losses, suspects=still_noted(state))
    return Decision(Done(), changes_to(state, evenness))


def decide_trust(state: State, command: Trust) -> Decision:
    unstable = _of(state, command.node)
    if unstable is None or not unstable.passed_over:
        return refused(Reason.STALE, f"{command.node} is not passed over")
    if unstable.number != command.number:
        return refused(Reason.STALE, f"{command.node} has lost its lease again")
    return Decision(Done(), changes_to(state, _with(state.evenness, replace(unstable, passed_over=False))))


def after_join(state: State, node: str, evenness: Evenness) -> Evenness:
    """*evenness* when *node* joins. *state* is as it was before (rule 2)."""
    living = sum(other.lives for name, other in state.nodes.items() if name != node)
    # After a power cut of all, the first nodes are back before the leases of the others have ended.
    lost = sum(one.number > evenness.losses for one in evenness.unstable)
    stayed = min(living, evenness.nodes - lost)
    return replace(evenness, counted=0) if evenness.counted and 2 * stayed < evenness.nodes else evenness


def after_loss(state: State, node: Node) -> Evenness:
    """The new evenness when the lease of *node* ends without a Resign. *state* is as it was before (rule 3)."""
    cordon = state.cordons.get(node.name)
    hands_over = node.state is NodeState.DRAINING or (cordon is not None and cordon.drains)
    has_handed_over = hands_over and not state.held_count(node.name, node.incarnation)
    if has_handed_over or not in_force(state.settings, 2):
        return state.evenness
    now_ms = state.wall_ms
    kept = [_recent(one, now_ms) for one in state.evenness.unstable if one.node in state.nodes]
    counts = {one.node: len(one.losses_ms) for one in kept}
    losses_ms = (*next((one.losses_ms for one in kept if one.node == node.name), ()), now_ms)
    others = [counts.get(name, 0) for name, other in state.nodes.items() if other.lives and name != node.name]
    # The median, or the upper one of two. So half of the nodes are never above it.
    most = sorted([*others, len(losses_ms)])[(len(others) + 1) // 2]
    number = _newest_loss(state.evenness) + 1
    mine = Unstable(node.name, losses_ms, len(losses_ms) - most >= LOSSES_MIN, number)
    unstable = tuple([one for one in kept if one.losses_ms or one.passed_over])
    evenness = replace(state.evenness, unstable=unstable, suspects=suspects_after(state, node))
    return _with(evenness, mine)


def after_uncordon(state: State, node: str) -> Evenness:
    """The new evenness when the cordon of *node* ends."""
    evenness = state.evenness
    return replace(evenness, uncordoned=tuple(sorted({*evenness.uncordoned, node}))) if evenness.counted else evenness


def forget_cleared(state: State, limit: int) -> tuple[Change, ...]:
    """Forget the suspects that time has cleared. Their next move would put them in doubt again otherwise."""
    return changes_to(state, replace(state.evenness, suspects=still_noted(state)))


def changes_to(state: State, evenness: Evenness) -> tuple[Change, ...]:
    return (EvennessChanged(evenness),) if evenness != state.evenness else ()


def _newest_loss(evenness: Evenness) -> int:
    return max([evenness.losses, *(one.number for one in evenness.unstable)])


def _recent(unstable: Unstable, now_ms: int) -> Unstable:
    losses_ms = tuple([at_ms for at_ms in unstable.losses_ms if now_ms - at_ms < LOSSES_WITHIN_MS])
    return replace(unstable, losses_ms=losses_ms)


def _of(state: State, node: str) -> Unstable | None:
    return next((one for one in state.evenness.unstable if one.node == node), None)


def _with(evenness: Evenness, unstable: Unstable) -> Evenness:
    others = [one for one in evenness.unstable if one.node != unstable.node]
    return replace(evenness, unstable=tuple(sorted([*others, unstable], key=lambda one: one.node)))
