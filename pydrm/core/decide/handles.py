"""
Decisions about the releases and conditions that nodes report of their handles.

Reports that are out of date are ignored, because a node repeats each report until the state shows it.
"""

from __future__ import annotations

from msgspec.structs import replace

from pydrm.core.commands.handles import HandleRef, HandleReport, Release, Report
from pydrm.core.commands.resources import Place
from pydrm.core.decide.checkpoints import save_one
from pydrm.core.decide.transitions.decision import Decision, current
from pydrm.core.decide.transitions.draft import Draft
from pydrm.core.decide.transitions.handoff import Trigger
from pydrm.core.state.answers import Done, Refused
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.nodes import Incarnation
from pydrm.core.state.state import State


def decide_release(state: State, command: Release) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    draft = Draft(state)
    for handle in command.handles:
        _release_one(draft, (node.name, node.incarnation), handle)
    return Decision(Done(), tuple(draft.changes))


def _release_one(draft: Draft, by: Incarnation, handle: HandleRef) -> None:
    key = (handle.resource, handle.slot)
    held = draft.held_by(by, key, handle.token)
    if held is None:
        return
    assignment, holder = held
    if handle.checkpoint:
        save_one(draft, by, key, handle.token, handle.checkpoint)
    if not handle.parting:
        draft.keep_watermark(key, holder)
    if holder is assignment.holder:
        draft.happen(key, Trigger.RELEASED, Cause.RELEASED)
    elif holder is assignment.target:
        draft.happen(key, Trigger.TARGET_RELEASED, Cause.RELEASED)
    else:
        draft.drop_exclusion(key, handle.token, Cause.RELEASED)


def decide_report(state: State, command: Report) -> Decision:
    node = current(state, command.node, command.incarnation)
    if isinstance(node, Refused):
        return Decision(node)
    draft = Draft(state)
    for report in command.reports:
        _report_one(draft, (node.name, node.incarnation), report)
    return Decision(Done(), tuple(draft.changes))


def _report_one(draft: Draft, by: Incarnation, report: HandleReport) -> None:
    key = (report.resource, report.slot)
    held = draft.held_by(by, key, report.token)
    if held is None:
        return
    assignment, holder = held
    if report.proven and holder is assignment.holder and assignment.failed:
        assignment = replace(assignment, failed=())
        draft.change(assignment, Cause.REPORTED)
    reported = replace(holder, condition=report.condition, detail=report.detail, next_try_ms=report.next_try_ms)
    if reported == holder:
        return
    if holder is assignment.holder:
        draft.change(replace(assignment, holder=reported), Cause.REPORTED)
    elif holder is assignment.target:
        draft.change(replace(assignment, target=reported), Cause.REPORTED)
        if report.condition in (Condition.OPEN, Condition.READY):
            draft.happen(key, Trigger.OPENED, Cause.OPENED)


def decide_place(state: State, command: Place) -> Decision:
    # The stages run after every command, and `Place` only makes them run.
    return Decision(Done())
