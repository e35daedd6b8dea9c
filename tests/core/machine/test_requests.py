"""Request ids: a command takes effect once, however often and however late it is delivered."""

import pytest

from pydrm.core.commands.handles import HandleRef, Release
from pydrm.core.commands.nodes import Drain
from pydrm.core.commands.request import Command, RequestId
from pydrm.core.commands.resources import ForceRelease
from pydrm.core.machine import Outcome
from pydrm.core.state.changes import FloorRaised, ResponseRecorded
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import Cluster, add, cluster, rejected, remove


def id_of(sequence: int, *, floor: int = 1, node: str = "a", incarnation: int = 1) -> RequestId:
    return RequestId(node, incarnation, sequence, floor)


def test_result_is_cached_in_the_same_step_as_the_request():
    """It is replicated with the command's changes, so the next leader has it."""
    machine = cluster("a")

    outcome = machine.apply(add("r1"), id_of(1))

    assert outcome.changes[-2:] == (ResponseRecorded("a", 1, 1, Done(created=1)), FloorRaised("a", 1, 1))
    assert machine.state.sessions.response_to(("a", 1), 1) == Done(created=1)


def commands(machine: Cluster) -> dict[str, Command]:
    claim = machine.claim("r1")
    return {
        "add": add("r3", "r4"),
        "update": add("r1", url="ws://other"),
        "remove": remove("r1", "nothing"),
        "drain": Drain("a", 1),
        "release": Release("a", 1, (HandleRef("r1", 0, claim.token),)),
        "force": ForceRelease("r1", 0, claim.token, "why"),
        "refused": ForceRelease("nothing", 0, 1, "why"),
    }


@pytest.mark.parametrize("name", ["add", "update", "remove", "drain", "release", "force", "refused"])
def test_repeated_request_gets_the_same_result_and_changes_nothing(name: str):
    """Both Done and Refused stay as they were."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    command = commands(machine)[name]
    first = machine.apply(command, id_of(1))
    before = machine.digest

    for _ in range(3):
        assert machine.apply(command, id_of(1)) == Outcome(first.response, ())
    assert machine.digest == before


def test_repeated_request_gets_the_original_result_after_state_changes():
    """The add created the resource. Repeating it after a removal does not bring it back."""
    machine = cluster("a")
    machine.apply(add("r1"), id_of(1))
    machine.apply(remove("r1"), id_of(2))
    machine.release("r1")

    assert machine.apply(add("r1"), id_of(1)) == Outcome(Done(created=1), ())
    assert "r1" not in machine.state.records


def test_requests_take_effect_in_any_order():
    """A client has many requests in flight, and the network can reorder them."""
    machine = cluster("a")

    for sequence in (3, 1, 2):
        assert machine.do(add(f"r{sequence}"), id_of(sequence)) == Done(created=1)

    assert set(machine.state.records) == {"r1", "r2", "r3"}


def test_a_request_below_its_clients_floor_is_refused():
    """The client had stopped waiting for it."""
    machine = cluster("a")
    machine.apply(add("r5"), id_of(5, floor=5))
    before = machine.digest

    assert rejected(machine.apply(add("r4"), id_of(4, floor=1))) is Reason.FORGOTTEN
    assert machine.digest == before


@pytest.mark.slow
def test_results_below_the_floor_are_forgotten():
    """The table keeps only results that clients still wait for."""
    machine = cluster("a")
    for sequence in range(1, 101):
        machine.apply(add(f"r{sequence}"), id_of(sequence))
    assert len(machine.state.sessions.responses) == 100

    machine.apply(add("more"), id_of(101, floor=100))

    assert len(machine.state.sessions.responses) == 2
    assert machine.state.sessions.floor(("a", 1)) == 100
    assert machine.state.sessions.response_to(("a", 1), 100) == Done(created=1)


def test_large_floor_jump_forgets_all_earlier_results():
    """However far apart the numbers are."""
    machine = cluster("a")
    machine.apply(add("r1"), id_of(1))
    machine.apply(add("r2"), id_of(2))

    machine.apply(add("r3"), id_of(10**15, floor=10**15))

    assert len(machine.state.sessions.responses) == 1


def test_floor_never_decreases():
    """A request that was sent earlier names a lower floor. The highest one counts."""
    machine = cluster("a")
    machine.apply(add("r5"), id_of(5, floor=4))

    machine.apply(add("r6"), id_of(6, floor=2))

    assert machine.state.sessions.floor(("a", 1)) == 4
    assert rejected(machine.apply(add("r3"), id_of(3, floor=2))) is Reason.FORGOTTEN


def test_replay_of_a_forgotten_request_is_rejected():
    """Its result is gone, but requests below the floor have no effect."""
    machine = cluster("a")
    machine.apply(add("r1"), id_of(1))
    machine.apply(remove("r1"), id_of(2, floor=2))
    machine.release("r1")
    before = machine.digest

    assert rejected(machine.apply(add("r1"), id_of(1))) is Reason.FORGOTTEN
    assert machine.digest == before


def test_request_numbers_are_per_client():
    """Each incarnation has its own sequence."""
    machine = cluster("a", "b")

    machine.apply(add("r1"), id_of(1, node="a", incarnation=1))
    machine.apply(add("r2"), id_of(1, node="b", incarnation=2))

    assert set(machine.state.records) == {"r1", "r2"}


@pytest.mark.parametrize("incarnation", [0, 1, 4])
def test_only_the_live_incarnation_can_make_requests(incarnation: int):
    """A request of a process that is gone, or of one that never was, does nothing."""
    machine = cluster("a", "b")
    machine.restart("a")
    before = machine.digest

    assert rejected(machine.apply(add("r1"), id_of(1, incarnation=incarnation))) is Reason.EXPIRED
    assert machine.digest == before


@pytest.mark.parametrize("end", ["expire", "resign", "restart"])
def test_a_session_ends_with_its_incarnation_and_late_duplicates_do_nothing(end: str):
    """However the incarnation ended, its results are dropped and its requests are permanently rejected."""
    machine = cluster("a", "b")
    machine.apply(add("r1"), id_of(1))
    machine.apply(remove("r1"), id_of(2))
    machine.release("r1")
    getattr(machine, end)("a")
    before = machine.digest

    assert machine.state.sessions.clients() == []
    assert rejected(machine.apply(add("r1"), id_of(1))) is Reason.EXPIRED
    assert machine.digest == before


def test_commands_without_a_request_id_leave_nothing_behind():
    """Renewals are most of an idle cluster's log and must not fill a table."""
    machine = cluster("a", "b", resources=["r1"])

    machine.renew("a")
    machine.expire("b")

    assert len(machine.state.sessions.responses) == 0


def test_session_results_are_part_of_the_digest():
    """A replica that lost a cached result would eventually respond differently."""
    one, other = cluster("a"), cluster("a")
    assert one.digest == other.digest

    one.apply(add(), id_of(1))

    assert one.digest != other.digest
    other.apply(add(), id_of(1))
    assert one.digest == other.digest


def test_rejections_are_cached_too():
    """A repeated request must not succeed after the first one was refused."""
    machine = cluster("a")
    forced = ForceRelease("r1", 0, 4, "why")
    response = machine.do(forced, id_of(1))
    machine.apply(add("r1"))

    assert isinstance(response, Rejected)
    assert machine.apply(forced, id_of(1)) == Outcome(response, ())
