"""
Moves by hand: an operator names the next holder of a resource.

    Rule 1.  The node must be one that may hold it, now. Otherwise the refusal says why not.
    Rule 2.  The holder keeps the resource until that node is ready to open it. If the node ends before, the resource
             stays where it is.
    Rule 3.  What was moved by hand is not moved for the sake of the load, until it has had another holder. That is so
             too if it was at that node already.
"""

from __future__ import annotations

from shlex import quote

from msgspec.structs import replace

from pydrm.core.commands.resources import Move
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.decide.transitions.decision import Decision, refused
from pydrm.core.decide.transitions.draft import Draft
from pydrm.core.decide.transitions.handoff import Trigger
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Holder, Phase
from pydrm.core.state.state import State


def decide_move(state: State, command: Move) -> Decision:
    key = (command.resource, 0)
    record, assignment = state.records.get(command.resource), state.assignments.get(key)
    if record is None or assignment is None or assignment.phase is Phase.REMOVING:
        return refused(Reason.NOT_FOUND, f"there is no resource {command.resource!r}")
    if command.node not in state.nodes:
        names = ", ".join(sorted(state.nodes))
        return refused(Reason.NOT_FOUND, f"no node is called {command.node}; there are {names}")
    if record.parked is not None:
        parked = record.parked.cause.value
        return refused(Reason.INVALID, f"{command.resource} is {parked}; first: pydrm resume {quote(command.resource)}")
    holder = assignment.holder
    if holder is None:
        return refused(
            Reason.STALE, f"{command.resource} has no holder yet; to see why: pydrm why {quote(command.resource)}"
        )
    if assignment.phase is not Phase.HELD:
        return refused(Reason.STALE, f"{command.resource} is on its way from {holder.node} to another node already")
    stays = holder.node == command.node
    if stays and assignment.previous:
        return Decision(Done(unchanged=1))
    candidates = Candidates(state)
    why_not = "" if stays else candidates.why_not(assignment, command.node)
    if why_not:
        return refused(Reason.INVALID, f"{command.node} cannot hold {command.resource}: {why_not}")
    draft = Draft(state)
    if not stays:
        target = Holder(command.node, candidates.nodes[command.node].incarnation, draft.number(), record.revision)
        draft.happen(key, Trigger.MOVED, Cause.MOVED, target=target)
        assignment = draft.assignment(key)
        assert assignment is not None
    draft.change(replace(assignment, previous=holder.node), Cause.MOVED)
    return Decision(Done(unchanged=1) if stays else Done(updated=1), tuple(draft.changes))
