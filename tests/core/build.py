"""
State builders for the tests of `core`.

`Cluster` applies the commands that nodes would propose, using the current incarnations, tokens and counts, and checks
the invariants after each one. Functions such as `renew` build single commands with arbitrary values.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable
from types import FrameType

import msgspec
from msgspec.structs import replace

from pydrm.core.commands.budgets import (
    EndHoldback,
    EndHour,
    HoldBack,
    Return,
    ReturnPermits,
    SetBudget,
    Take,
    TakePermits,
)
from pydrm.core.commands.handles import (
    Failure,
    GiveUp,
    HandleRef,
    HandleReport,
    RaiseWatermark,
    Release,
    Report,
    Save,
    SaveCheckpoints,
)
from pydrm.core.commands.nodes import Drain, Expire, Join, Renew, Resign
from pydrm.core.commands.request import Command, Request, RequestId
from pydrm.core.commands.resources import AddResources, ForceRelease, Place, RemoveResources
from pydrm.core.commands.settings import Form
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.invariants import check
from pydrm.core.machine import Outcome, apply
from pydrm.core.sections import Section
from pydrm.core.snapshot import Head, Restoring, take
from pydrm.core.state.changes import AssignmentChanged
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.records.definitions import Definition, Record
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.responses import CommandResponse, Done, Reason, Rejected
from pydrm.core.state.state import State

VOTERS = tuple(Voter(name, f"replica-{name}", f"{name}.example:7000") for name in "abcdef")
LEASE_TTL_MS = 2000


class Cluster:
    """A state, with methods that apply commands to it and methods that read it."""

    def __init__(self, *, checked: bool = True) -> None:
        self.state = State()
        self.checked = checked

    def apply(self, command: Command, id: RequestId | None = None) -> Outcome:
        outcome = apply(self.state, Request(command, id))
        if self.checked:
            assert check(self.state) == []
        return outcome

    def do(self, command: Command, id: RequestId | None = None) -> CommandResponse:
        return self.apply(command, id).response

    # --- what nodes do

    def join(self, *names: str) -> Outcome:
        """Start a new process under each name, on a new data directory; returns the last one's outcome."""
        for name in names:
            number = self.state.next_incarnation
            outcome = self.apply(join(name, nonce=f"boot-{number}", replaces=self.incarnation(name)))
        return outcome

    def restart(self, name: str) -> Outcome:
        """A new process in place of one that may still have a lease, on the same data directory."""
        node = self.state.nodes[name]
        nonce = f"boot-{self.state.next_incarnation}"
        return self.apply(join(name, nonce=nonce, replaces=node.incarnation, directory=node.directory))

    def renew(self, name: str) -> Outcome:
        node = self.state.nodes[name]
        return self.apply(renew(name, incarnation=node.incarnation, count=node.count + 1))

    def expire(self, name: str) -> Outcome:
        node = self.state.nodes[name]
        return self.apply(Expire(name, node.incarnation, node.count))

    def drain(self, name: str) -> Outcome:
        return self.apply(Drain(name, self.incarnation(name)))

    def resign(self, name: str) -> Outcome:
        return self.apply(Resign(name, self.incarnation(name)))

    def release(self, *resources: str) -> Outcome:
        """The holder of each resource reports that its handle is gone; returns the last holder's outcome."""
        handles = defaultdict(list)
        for resource in resources:
            claim = self.claim(resource)
            handles[claim.node, claim.incarnation].append(HandleRef(resource, 0, claim.token))
        for (node, incarnation), named in handles.items():
            outcome = self.apply(Release(node, incarnation, tuple(named)))
        return outcome

    def release_target(self, resource: str) -> Outcome:
        target = self.target(resource)
        return self.apply(Release(target.node, target.incarnation, (HandleRef(resource, 0, target.token),)))

    def open_target(self, resource: str) -> Outcome:
        """With overlap: the target reports that it has the resource open."""
        target = self.target(resource)
        opened = HandleReport(resource, 0, target.token, Condition.OPEN)
        return self.apply(Report(target.node, target.incarnation, (opened,)))

    def force(self, resource: str, reason: str = "it is stuck") -> Outcome:
        return self.apply(ForceRelease(resource, 0, self.claim(resource).token, reason))

    def give_up(self, resource: str, reason: str = "refused", quarantine_ms: int = 60_000) -> Outcome:
        """The holder reports that it cannot open the resource."""
        claim = self.claim(resource)
        return self.apply(
            GiveUp(claim.node, claim.incarnation, (Failure(resource, 0, claim.token, reason),), quarantine_ms)
        )

    def save(self, resource: str, value: bytes, claim: Holder | None = None) -> CommandResponse:
        """The holder, or *claim*, saves a checkpoint."""
        claim = claim or self.claim(resource)
        return self.do(SaveCheckpoints(claim.node, claim.incarnation, (Save(resource, 0, claim.token, value),)))

    def raise_watermark(self, node: str, until_us: int, incarnation: int | None = None) -> CommandResponse:
        """*node* reports that it may act on everything that is due by then, for all its resources."""
        return self.do(RaiseWatermark(node, incarnation or self.incarnation(node), until_us))

    def watermark(self, resource: str) -> int:
        """The watermark that the next holder would get with the checkpoint."""
        return self.state.checkpoints[resource, 0].watermark_us

    def saved(self, resource: str) -> bytes | None:
        """The checkpoint that the next holder would be given."""
        checkpoint = self.state.checkpoints.get((resource, 0))
        return checkpoint.value if checkpoint is not None else None

    def limit(self, group: str, **limits: float) -> CommandResponse:
        return self.do(SetBudget(group, **limits))

    def take(self, *resources: str, group: str = "g", claim: Holder | None = None, opened: bool = False) -> list[str]:
        """The holder of each resource, or *claim*, asks for a permit; returns the resources that get one."""
        got = []
        for resource in resources:
            who = claim or self.claim(resource)
            takes = (Take(resource, 0, who.token, group, opened),)
            response = self.do(TakePermits(who.node, who.incarnation, takes))
            if isinstance(response, Done) and not response.missing:
                got.append(resource)
        return got

    def give_back(self, resource: str) -> CommandResponse:
        claim = self.claim(resource)
        return self.do(
            ReturnPermits(claim.node, claim.incarnation, (Return(resource, 0, claim.token, claim.permitted),))
        )

    def start_cooldown(self, group: str, duration_ms: int, *, node: str = "a") -> CommandResponse:
        return self.do(HoldBack(node, self.incarnation(node), group, duration_ms, "429"))

    def end_cooldown(self, group: str, number: int) -> CommandResponse:
        return self.do(EndHoldback(group, number))

    def end_hour(self, group: str) -> CommandResponse:
        return self.do(EndHour(group, self.state.budgets[group].hour))

    def budget(self, group: str = "g") -> Budget:
        return self.state.budgets.get(group) or Budget(group)

    def permits(self, group: str = "g") -> int:
        return self.state.index.permits.get(group, 0)

    def settle(self) -> list[str]:
        """Run handoffs and placement to completion. Return the resources that changed holder."""
        moved = []
        for _ in range(100):
            if unfinished(self.state):
                self.apply(Place())
            opening = [a.resource for a in self.state.assignments.values() if a.phase is Phase.OPENING]
            closing = [
                a.resource for a in self.state.assignments.values() if a.phase in (Phase.RELEASING, Phase.REMOVING)
            ]
            if not opening and not closing and not unfinished(self.state):
                return moved
            for resource in opening:
                self.open_target(resource)
            if closing:
                self.release(*closing)
                moved += closing
        raise AssertionError(f"still moving after 100 rounds: {sorted(set(moved))}")

    # --- what one may want to know

    @property
    def digest(self) -> int:
        return self.state.digest

    def incarnation(self, name: str) -> int:
        node = self.state.nodes.get(name)
        return node.incarnation if node else 0

    def record(self, resource: str) -> Record:
        return self.state.records[resource]

    def assignment(self, resource: str) -> Assignment:
        return self.state.assignments[resource, 0]

    def phase(self, resource: str) -> Phase:
        return self.assignment(resource).phase

    def claim(self, resource: str) -> Holder:
        holder = self.assignment(resource).holder
        assert holder is not None, f"nobody holds {resource}"
        return holder

    def target(self, resource: str) -> Holder:
        target = self.assignment(resource).target
        assert target is not None, f"nobody is to take over {resource}"
        return target

    def holder(self, resource: str) -> str:
        return self.claim(resource).node

    def token(self, resource: str) -> int:
        return self.claim(resource).token

    def held(self) -> dict[str, str]:
        """The node that holds each resource."""
        return {name: a.holder.node for (name, _), a in self.state.assignments.items() if a.holder is not None}

    def loads(self) -> dict[str, int]:
        """The weight on each node that is alive."""
        return {name: self.state.index.load.get(name, 0) for name, node in self.state.nodes.items() if node.is_alive}

    def counts(self) -> list[int]:
        """Return the number of resources on each node, in descending order."""
        return sorted(self.loads().values(), reverse=True)


def cluster(*names: str, resources: Iterable[str] = (), checked: bool = True, **definition: object) -> Cluster:
    """A formed cluster in which *names* have joined in this order (incarnation 1, 2, ...) and hold *resources*."""
    built = Cluster(checked=checked)
    built.apply(Form("orders", VOTERS, LEASE_TTL_MS))
    for number, name in enumerate(names, start=1):
        built.apply(join(name, nonce=f"boot-{number}", directory=f"disk-{name}"))
    if resources:
        built.apply(add(*resources, **definition))
    return built


def current_cluster(*names: str, resources: Iterable[str] = (), checked: bool = True, **definition: object) -> Cluster:
    """Like `cluster`, which stays at protocol 1, but at the current one. Use this for the layers above `core`."""
    built = cluster(checked=checked)
    built.state.set_settings(replace(built.state.settings, protocol=PROTOCOL))
    for number, name in enumerate(names, start=1):
        built.apply(replace(join(name, nonce=f"boot-{number}", directory=f"disk-{name}"), protocol=PROTOCOL))
    if resources:
        built.apply(add(*resources, **definition))
    return built


def numbered(count: int, prefix: str = "r") -> list[str]:
    """r0000, r0001, ..."""
    return [f"{prefix}{number:04}" for number in range(count)]


def define(id: str, url: str = "", *, weight: int = 1, overlap: bool = False, group: str = "") -> Definition:
    return Definition(id, "websocket", url.encode(), weight, overlap, group=group)


def add(*ids: str, if_absent: bool = False, **definition: object) -> AddResources:
    return AddResources(tuple(define(id, **definition) for id in ids), if_absent)


def remove(*ids: str) -> RemoveResources:
    return RemoveResources(ids)


def join(
    name: str,
    *,
    nonce: str = "boot",
    replaces: int = 0,
    directory: str = "",
    lease_ttl_ms: int = LEASE_TTL_MS,
) -> Join:
    return Join(name, nonce, replaces, lease_ttl_ms, directory, address=f"{name}.example:7000")


def renew(name: str, *, incarnation: int = 1, count: int = 1, ttl_ms: int = LEASE_TTL_MS) -> Renew:
    return Renew(name, incarnation, count, ttl_ms)


def release(node: str, incarnation: int, *handles: tuple[str, int]) -> Release:
    return Release(node, incarnation, tuple(HandleRef(resource, 0, token) for resource, token in handles))


def changed_by(outcome: Outcome) -> list[str]:
    """The resources whose assignments an outcome changed, in order, once each."""
    return list(dict.fromkeys(c.assignment.resource for c in outcome.changes if isinstance(c, AssignmentChanged)))


def calls(machine: Cluster, command: Command) -> int:
    """Count the function calls for *command*, a machine-independent measure of cost."""
    return len(called(machine, command))


def called(machine: Cluster, command: Command) -> list[str]:
    """The names of the functions that are called for *command*; that of the caller for a function in C."""
    names: list[str] = []

    def note(frame: FrameType, event: str, argument: object) -> None:
        if event in ("call", "c_call"):
            names.append(frame.f_code.co_name)

    sys.setprofile(note)
    try:
        machine.do(command)
    finally:
        sys.setprofile(None)
    return names


def rejected(outcome: Outcome) -> Reason | None:
    """Return the reason for a rejection, or None. A rejected command must not have changed anything."""
    if isinstance(outcome.response, Rejected):
        assert outcome.changes == ()
        return outcome.response.reason
    return None


def begun(machine: Cluster) -> list[str]:
    """The resources that are moving from one holder to another."""
    in_progress = (Phase.RELEASING, Phase.OPENING)
    return [a.resource for a in machine.state.assignments.values() if a.phase in in_progress]


def opening_at_b() -> Cluster:
    """r2 is being moved from a to b, with overlap: b is to open it while a keeps it."""
    machine = cluster("a", resources=["r1", "r2"], overlap=True)
    machine.join("b")
    assert machine.phase("r2") is Phase.OPENING
    assert (machine.holder("r2"), machine.target("r2").node) == ("a", "b")
    return machine


def through_bytes(state: State) -> State:
    """Return a copy of *state*, restored from a serialized snapshot."""
    picture = take(state)
    restoring = Restoring(msgspec.msgpack.decode(msgspec.msgpack.encode(picture.head), type=Head))
    for section in Section:
        for chunk in picture.chunks(section):
            written = msgspec.msgpack.encode(chunk)
            restoring.add(section, msgspec.msgpack.decode(written, type=list[section.record_type]))  # type: ignore[misc]
    for _ in restoring.finish():
        pass
    return restoring.state
