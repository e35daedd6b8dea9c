"""
A model of a few nodes and one resource: every step that can follow a given world. `exploration` takes them all.

The real code in it is `core.machine.apply` with all deciders and placement, `core.invariants`, `may_postpone`, and the
agent's `desired` and `reconcile`. The rest is modelled: the log, each node's lagging view, its handles and its lease.

It assumes:

- Raft works: there is one log. It applies the proposed commands in any order and after any delay, each at most once.
- The lease's timing works. A lease ends on its holder, and closes its handles, before the leader may expire the same
  renewal. A fast takeover happens only after the process has exited. The histories and the simulator test this.
- Handles open and close in the end, and never fail. A node that has crashed starts again.

It doesn't reach:

- More than one resource, and so rebalancing, budgets, cooldowns, placement constraints, sources and events.
- `force_release`, giving up, quarantine, saved checkpoints, voter changes, `recover` and older protocols.
  So most cells of the handoff table, many of which no command can reach, are left to `tests/core`.
- More calls and faults than its `Bounds`, or a second renewal by one process.
- The agent's own code around `reconcile`, such as its tasks, batches and retries.
"""

from collections.abc import Iterator
from typing import NamedTuple

from pydrm.agent.reconcile import Action, ActionType, Desired, HandleStage, desired, reconcile
from pydrm.core.commands.handles import HandleRef, HandleReport, Postpone, Release, Report
from pydrm.core.commands.nodes import Cordon, Drain, Expire, Join, Renew, Uncordon
from pydrm.core.commands.request import Request
from pydrm.core.commands.resources import (
    AddResources,
    Move,
    PauseResources,
    RemoveResources,
    ResumeResources,
    SetCheckpoint,
)
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.machine import apply
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State
from tests.scenarios.consistency.state_graph import KEY, RESOURCE, StateGraph, View, Violation

CALLS = ("add", "update", "remove", "set_checkpoint", "pause", "resume", "move", "stop", "drain", "uncordon")

# The stages of a handle. One that has said "ready" or "postpone" doesn't say so again.
WAITING, READY, OPEN, POSTPONED, CLOSING = "waiting", "ready", "open", "postponed", "closing"
CONNECTED = (OPEN, POSTPONED, CLOSING)

_TTL_MS = 3000
_FIELDS = {"add": b"\x80", "update": b"\x81\xa1v\x02"}  # {} and {"v": 2} in MessagePack


class Bounds(NamedTuple):
    """
    Attributes:
        calls: How many of the operator's calls may change the state. Each is one of *call_names*.
        faults: How many crashes and lapsed leases there may be.
    """

    nodes: int
    calls: int
    faults: int
    overlap: bool = False
    call_names: tuple[str, ...] = CALLS


class Process(NamedTuple):
    """
    The process of one node. The default is one that has not joined.

    Attributes:
        lapsed_count: The renewals up to this count are too old to make its lease valid.
        handles: The token and stage of each.
        released: The tokens whose release it has proposed.
    """

    incarnation: int = 0
    view: int = -1
    has_lease: bool = False
    lapsed_count: int = -1
    has_renewed: bool = False
    handles: tuple[tuple[int, str], ...] = ()
    released: frozenset[int] = frozenset()


class World(NamedTuple):
    """
    Attributes:
        proposed: The commands that are on their way into the log.
        newest_token: The highest token that has connected.
        aborted_tokens: With `overlap`, the tokens of the targets of aborted moves.
    """

    state: int
    processes: tuple[Process, ...]
    proposed: frozenset[int]
    calls_left: int
    faults_left: int
    newest_token: int = 0
    aborted_tokens: frozenset[int] = frozenset()


# What happened, as a command or a description, and the world after it.
Step = tuple[object, World]


class Model:
    """
    Attributes:
        first: The world in which all nodes have joined, and the resource has just been added.
    """

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self._names = "abcde"[: bounds.nodes]
        state = State()
        form = Form("model", tuple(Voter(name, name, f"{name}:1") for name in self._names), _TTL_MS)
        for command in (form, *(_join(name, 0) for name in self._names), RaiseProtocol(PROTOCOL), self._add("add")):
            apply(state, Request(command))
        assert state.settings.protocol == PROTOCOL
        self.graph = StateGraph(state)
        processes = tuple(self._joined(0, name) for name in self._names)
        self.first = World(0, processes, frozenset(), bounds.calls, bounds.faults)

    def progress(self, world: World) -> Iterator[Step]:
        """Yield the steps that the cluster takes by itself. A world without any is at rest."""
        for number in sorted(world.proposed):
            command = self.graph.commands[number]
            yield command, self._applied(world, command)
        for name, process in zip(self._names, world.processes, strict=True):
            if process.incarnation:
                yield from self._catch_up(world, name, process)
                yield from self._reconcile(world, name, process)
                yield from self._advance_handles(world, name, process)
            else:
                yield from self._restart(world, name)

    def disturbances(self, world: World) -> Iterator[Step]:
        """Yield the steps that need never happen: calls, faults, and a renewal after a lease has lapsed."""
        state = self.graph.states[world.state]
        for call in self._calls(state) if world.calls_left else ():
            if (after := self._applied(world, call)).state != world.state:
                yield call, after._replace(calls_left=world.calls_left - 1)
        for name, process in zip(self._names, world.processes, strict=True):
            if process.incarnation and world.faults_left:
                yield from self._faults(world._replace(faults_left=world.faults_left - 1), name, process)
            if process.lapsed_count >= 0 and not process.has_renewed:
                renew = Renew(name, process.incarnation, 1, _TTL_MS)
                yield f"{name} renews", self._with(world, name, process._replace(has_renewed=True), renew)

    # --- calls and faults --------------------------------------------------------------------------------------------

    def _calls(self, state: State) -> list[object]:
        commands = {
            "add": [self._add("add")],
            "update": [self._add("update")],
            "remove": [RemoveResources((RESOURCE,))],
            "set_checkpoint": [SetCheckpoint(RESOURCE, b"\x01")],
            "pause": [PauseResources((RESOURCE,))],
            "resume": [ResumeResources((RESOURCE,))],
            "move": [Move(RESOURCE, name) for name in self._names],
            "stop": [Drain(name, state.nodes[name].incarnation) for name in self._names],
            "drain": [Cordon(name, drains=True) for name in self._names],
            "uncordon": [Uncordon(name) for name in self._names],
        }
        return [command for name in self.bounds.call_names for command in commands[name]]

    def _add(self, call: str) -> AddResources:
        return AddResources((Definition(RESOURCE, "held", _FIELDS[call], overlap=self.bounds.overlap),))

    def _faults(self, world: World, name: str, process: Process) -> Iterator[Step]:
        yield f"{name} crashes", self._with(world, name, Process())
        state = self.graph.states[world.state]
        count = state.nodes[name].count
        if state.is_current((name, process.incarnation)) and process.lapsed_count < count:
            lapsed = process._replace(has_lease=False, lapsed_count=count, handles=())
            yield f"{name}'s lease lapses", self._with(world, name, lapsed, Expire(name, process.incarnation, count))

    # --- the log -----------------------------------------------------------------------------------------------------

    def _applied(self, world: World, command: object) -> World:
        """Apply *command*. Drop the proposals that it makes stale, after checking that they would have no effect."""
        graph = self.graph
        number = graph.commands.number(command)
        after = graph.after(world.state, number)
        proposed = world.proposed - {number}
        stale = [one for one in sorted(proposed) if _is_stale(graph.states[after], graph.commands[one])]
        for one in stale:
            if graph.after(after, one) != after:
                raise Violation(f"after {command}, the stale {graph.commands[one]} has an effect")
        aborted = world.aborted_tokens
        if self.bounds.overlap and (token := _aborted_token(graph.states[world.state], graph.states[after])):
            aborted |= {token}
        return world._replace(state=after, proposed=proposed.difference(stale), aborted_tokens=aborted)

    # --- a node ------------------------------------------------------------------------------------------------------

    def _restart(self, world: World, name: str) -> Iterator[Step]:
        node = self.graph.states[world.state].nodes[name]
        if node.is_alive:
            yield f"fast takeover from {name}", self._applied(world, Expire(name, node.incarnation, node.count))
        after = self._applied(world, _join(name, node.incarnation))
        yield f"{name} joins", self._with(after, name, self._joined(after.state, name))

    def _joined(self, state: int, name: str) -> Process:
        return Process(self.graph.states[state].nodes[name].incarnation, self.graph.view(state, name), has_lease=True)

    def _catch_up(self, world: World, name: str, process: Process) -> Iterator[Step]:
        if (view := self.graph.view(world.state, name)) != process.view:
            node = self.graph.views[view].node
            current = process._replace(view=view, has_lease=process.has_lease or node.count > process.lapsed_count)
            yield f"{name} catches up", self._with(world, name, current if node.is_alive else Process())

    def _reconcile(self, world: World, name: str, process: Process) -> Iterator[Step]:
        view, me, stages = self.graph.views[process.view], (name, process.incarnation), dict(process.handles)
        for action in self._actions(view, me, process):
            token, label = action.token, f"{name}: {action.type.value} {action.token}"
            handles = (HandleRef(*KEY, token),)
            release = Release(*me, handles)
            match action.type:
                case ActionType.OPEN if process.has_lease:
                    yield label, self._with(world, name, _staged(process, token, WAITING))
                case ActionType.CLOSE:
                    closing = _staged(process, token, CLOSING if stages[token] in CONNECTED else None)
                    yield label, self._with(world, name, closing)
                    if view.may_postpone and stages[token] == OPEN:
                        postponed = _staged(process, token, POSTPONED)
                        yield f"{name} postpones {token}", self._with(world, name, postponed, Postpone(*me, handles))
                case ActionType.FORCE_CLOSE:
                    yield label, self._with(world, name, _staged(process, token, None))
                case ActionType.RELEASE if token not in process.released or self._must_repeat(world, release):
                    released = process._replace(released=process.released | {token})
                    yield label, self._with(world, name, released, release)
                case ActionType.FORGET:
                    yield label, self._with(world, name, process._replace(released=process.released - {token}))

    def _must_repeat(self, world: World, release: Release) -> bool:
        """An agent repeats a release until the state reflects it. Copies that can't matter would only add worlds."""
        is_on_its_way = self.graph.commands.number(release) in world.proposed
        return not is_on_its_way and not _is_stale(self.graph.states[world.state], release)

    def _actions(self, view: View, me: tuple[str, int], process: Process) -> list[Action]:
        had = dict.fromkeys(process.released, HandleStage.GONE)
        had |= {
            token: HandleStage.CLOSING if stage == CLOSING else HandleStage.LIVE for token, stage in process.handles
        }
        wanted = desired(view.assignment, view.record, me)
        actions = list(reconcile(wanted, had))
        # A node that is stopping may give up waiting for a move, and release its handles.
        is_moving = view.assignment is not None and view.assignment.phase is Phase.OPENING
        if view.node.state is NodeState.DRAINING and is_moving and not self.bounds.overlap:
            actions += reconcile(
                {token: Desired.RELEASE if one is Desired.OPEN else one for token, one in wanted.items()}, had
            )
        return actions

    def _advance_handles(self, world: World, name: str, process: Process) -> Iterator[Step]:
        assignment = self.graph.views[process.view].assignment

        def reported(token: int, stage: str, condition: Condition) -> World:
            report = Report(name, process.incarnation, (HandleReport(*KEY, token, condition),))
            return self._with(world, name, _staged(process, token, stage), report)

        for token, stage in process.handles:
            is_holder = assignment is not None and assignment.holder.token == token
            if stage == CLOSING:
                yield f"{name} has closed {token}", self._with(world, name, _staged(process, token, None))
            elif stage in (WAITING, READY) and (is_holder or self.bounds.overlap):
                connected = reported(token, OPEN, Condition.OPEN)
                yield f"{name} connects with {token}", connected._replace(newest_token=max(token, world.newest_token))
            elif stage == WAITING:
                yield f"{name} is ready with {token}", reported(token, READY, Condition.READY)

    def _with(self, world: World, name: str, process: Process, proposal: object = None) -> World:
        """Return *world* with *process* on node *name*, and with its *proposal* on the way."""
        at = self._names.index(name)
        proposed = world.proposed if proposal is None else world.proposed | {self.graph.commands.number(proposal)}
        return world._replace(processes=(*world.processes[:at], process, *world.processes[at + 1 :]), proposed=proposed)


def _join(name: str, previous_incarnation: int) -> Join:
    return Join(name, f"{name}{previous_incarnation}", previous_incarnation, _TTL_MS, name, protocol=PROTOCOL)


def _staged(process: Process, token: int, stage: str | None) -> Process:
    """Return *process* with the handle of *token* in *stage*, or without it."""
    handles = dict(process.handles) | {token: stage}
    return process._replace(handles=tuple(sorted(handle for handle in handles.items() if handle[1] is not None)))


def _is_stale(state: State, command: Renew | Expire | Report | Release | Postpone) -> bool:
    """Return whether the incarnation or the token of *command* has ended."""
    handles = getattr(command, "handles", ()) or getattr(command, "reports", ())
    has_ended = any(state.holder_under(KEY, handle.token) is None for handle in handles)
    return has_ended or not state.is_current((command.node, command.incarnation))


def _aborted_token(before: State, after: State) -> int | None:
    """Return the token of the target, if a move has lost it and the holder keeps the resource."""
    old, new = before.assignments.get(KEY), after.assignments.get(KEY)
    if old is None or new is None or old.phase is not Phase.OPENING or new.holder is None:
        return None
    is_aborted = new.holder.token == old.holder.token and new.holder_under(old.target.token) is None
    return old.target.token if is_aborted else None
