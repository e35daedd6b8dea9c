"""
Cordons: nodes that an operator takes out of use for a while, though their processes go on.

    Rule 1.  A cordoned node gets nothing that another node may hold. What only cordoned nodes may hold goes to one of
             them all the same, because a resource without a holder is worse.
    Rule 2.  A cordoned node keeps its resources, and takes no part in evening out. Each resource of a drained node
             moves as soon as a node without a cordon may hold it.
    Rule 3.  A cordon is kept by the name of the node. So it outlives restarts, and ends with `Uncordon`, or when the
             node is forgotten.
    Rule 4.  A node whose cordon has ended waits for its share like one that has joined: see `evenness`.

All of this came with protocol 2.
"""

from __future__ import annotations

from pydrm.core.commands.nodes import Cordon, Uncordon
from pydrm.core.decide.placement.rebalance_delay import after_uncordon, changes_to
from pydrm.core.decide.transitions.decision import Decision, refused
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.changes import Cordoned, Uncordoned
from pydrm.core.state.records import cordons
from pydrm.core.state.state import State


def decide_cordon(state: State, command: Cordon) -> Decision:
    voters = state.settings.voters if state.settings is not None else ()
    known = sorted({*state.nodes, *(voter.name for voter in voters)})
    if command.node not in known:
        return refused(Reason.NOT_FOUND, f"no node is called {command.node}; there are {', '.join(known)}")
    old = state.cordons.get(command.node)
    if old is not None and old.drains == command.drains:
        return Decision(Done(unchanged=1))
    since_ms = old.since_ms if old is not None else state.wall_ms
    return Decision(Done(updated=1), (Cordoned(cordons.Cordon(command.node, command.drains, since_ms)),))


def decide_uncordon(state: State, command: Uncordon) -> Decision:
    if command.node not in state.cordons:
        if command.node in state.nodes:
            return Decision(Done(unchanged=1))
        return refused(Reason.NOT_FOUND, f"no node is called {command.node}")
    return Decision(
        Done(updated=1), (Uncordoned(command.node), *changes_to(state, after_uncordon(state, command.node)))
    )
