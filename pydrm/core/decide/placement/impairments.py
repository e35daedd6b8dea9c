"""
Impaired nodes, which can reach their peers but cannot open resources that work on other nodes.

Such a node gives up its resources and then looks idle, so placement by load alone would keep assigning it more.

    Rule 1.  A node that gives up on a resource is excluded from rebalancing until it has assessed the failure.
    Rule 2.  Only the node itself can determine whether it still fails while other nodes succeed, so it reports the
             result in `Assess`. `agent.health.self_check` has the criteria.
    Rule 3.  An impaired node keeps its working resources. It gets only resources that no other node can hold or open.
    Rule 4.  It may request one resource as a trial. It stays impaired until it reports otherwise, even after a restart.

Since protocol 3.
"""

from pydrm.core.commands.nodes import Assess
from pydrm.core.decide.decision import Decision, current, rejected
from pydrm.core.decide.draft import Draft
from pydrm.core.decide.handoff import Trigger
from pydrm.core.decide.placement.candidates import Candidates
from pydrm.core.state.changes import Cause, ImpairmentChanged
from pydrm.core.state.records.assignments import Holder, Phase
from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.core.state.records.rebalancing import Impairment
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State


def decide_assess(state: State, command: Assess) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Rejected):
        return Decision(node)
    draft = Draft(state)
    reason = command.reason[:REASON_CHARACTERS_MAX]
    impairment = Impairment(command.resource, reason, command.failures) if reason else None
    if impairment != state.impairments.get(node.name):
        draft.changes.append(ImpairmentChanged(node.name, impairment))
    if command.trial:
        assignment = state.assignments.get((command.trial, 0))
        holder = assignment.holder if assignment is not None and assignment.phase is Phase.HELD else None
        if assignment is None or holder is None or holder.node == node.name or assignment.previous:
            return rejected(Reason.STALE, f"{command.trial} cannot be moved to {node.name} now")
        if move_blocker := Candidates(state).move_blocker(assignment, node.name):
            return rejected(Reason.INVALID, f"{node.name} cannot hold {command.trial}: {move_blocker}")
        target = Holder(node.name, node.incarnation, draft.number(), state.records[command.trial].revision)
        draft.apply_trigger(assignment.key, Trigger.MOVED, Cause.TRIAL, target=target)
    return Decision(Done(), tuple(draft.changes))
