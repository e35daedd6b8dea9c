"""A handler's view of one assignment."""

import socket

import pytest

from pydrm.agent.checkpoints.waiters import Waiter
from pydrm.agent.handles.interface.context import HoldContext, HoldServices
from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Fenced


class HandClock:
    def __init__(self) -> None:
        self.time_s = 100.0

    def now(self) -> float:
        return self.time_s

    def wall(self) -> float:
        return self.now()

    async def sleep(self, seconds: float) -> None:
        self.time_s += seconds


class Owner:
    """Records a handler's reports. No test here saves a checkpoint."""

    checkpoints = None

    def __init__(self) -> None:
        self.told: list[tuple[Condition, str]] = []

    def report(self, condition: Condition, detail: str) -> None:
        self.told.append((condition, detail))

    def note_checkpoint(self, value: bytes, patience_s: float, waiter: Waiter | None) -> None:
        raise AssertionError("nothing is saved here")


class Scenario:
    """A hold of token 7 under a lease until 102 s, at 100 s."""

    def __init__(self) -> None:
        self.clock = HandClock()
        self.fence = Fence()
        self.lease = Lease()
        self.lease.incarnation = 3
        self.lease.deadline = 102.0
        self.owner = Owner()
        self.told = self.owner.told
        self.fence.opened(7, 3, guarded=True)
        services = HoldServices("a", self.lease, self.fence, self.clock)
        self.hold = HoldContext(Resource("r1", kind="mqtt"), 7, 3, services, self.owner).hold


def is_shut(sock: socket.socket) -> bool:
    return sock.recv(1) == b""


def test_hold_validity_depends_only_on_the_lease_deadline() -> None:
    """Validity does not depend on an event, which could arrive late."""
    scenario = Scenario()

    scenario.clock.time_s = 101.999
    assert scenario.hold.valid

    scenario.clock.time_s = 102.0
    assert not scenario.hold.valid


def test_renewal_extends_the_hold() -> None:
    scenario = Scenario()

    scenario.lease.deadline = 104.0
    scenario.clock.time_s = 103.0

    assert scenario.hold.valid


def test_the_lease_of_the_next_incarnation_does_not_make_an_old_hold_valid() -> None:
    scenario = Scenario()

    scenario.lease.deadline, scenario.lease.incarnation = 200.0, 4

    assert not scenario.hold.valid


def test_revoked_hold_stays_invalid_and_its_sockets_are_shut_down() -> None:
    scenario = Scenario()
    ours, theirs = socket.socketpair()
    with ours, theirs:
        scenario.hold.guard(ours)

        context_of(scenario.hold).revoke()

        assert not scenario.hold.valid
        assert is_shut(theirs)


def test_a_guarded_socket_can_be_shut_by_the_fence() -> None:
    scenario = Scenario()
    ours, theirs = socket.socketpair()
    with ours, theirs:
        scenario.hold.guard(ours)

        scenario.fence.force_close(7)

        assert is_shut(theirs)


def test_guard_after_lease_expiry_raises_but_registers_the_socket() -> None:
    """If the check came before the registration, the lease could end in between."""
    scenario = Scenario()
    scenario.clock.time_s = 102.0
    ours, theirs = socket.socketpair()
    with ours, theirs:
        with pytest.raises(Fenced, match=r"'r1'.*'a'.*token 7"):
            scenario.hold.guard(ours)

        assert scenario.fence.tokens() == [7]


def test_a_handler_that_reconnects_for_years_does_not_pile_up_closed_sockets() -> None:
    scenario = Scenario()
    for _ in range(3):
        ours, theirs = socket.socketpair()
        scenario.hold.guard(ours)
        ours.close()
        theirs.close()

    last, theirs = socket.socketpair()
    with last, theirs:
        scenario.hold.guard(last)

        assert [sock.fileno() for sock in scenario.fence.incarnations()[3][7]] == [last.fileno()]


def test_handler_reports_its_resource_status() -> None:
    scenario = Scenario()

    scenario.hold.ready()
    scenario.hold.retrying("it is away")

    assert scenario.told == [(Condition.OPEN, ""), (Condition.RETRYING, "it is away")]


def test_editor_offers_only_public_members():
    """An editor lists each name without an underscore, whatever its docstring says."""
    offered = {name: member for name, member in vars(Hold).items() if not name.startswith("_")}

    assert [name for name, member in offered.items() if ":meta private:" in (member.__doc__ or "")] == []
