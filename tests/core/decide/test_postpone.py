"""A holder postpones a move that has begun, until its next holder may connect."""

from collections import Counter

import pytest

from pydrm.core.commands.handles import HandleRef, HandleReport, Postpone, Report, Streak
from pydrm.core.commands.resources import PauseResources
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.protocol_history import Since
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.failures import Fault, Scope
from pydrm.core.state.responses import Reason
from tests.core.build import add, numbered, rejected, remove
from tests.core.timed_cluster import timed_cluster


def stopping(nodes=3, protocol=PROTOCOL, connects_per_s=0):
    """Return a cluster whose node a has begun to stop, and the four open resources that it holds."""
    machine = timed_cluster(nodes, protocol=protocol)
    machine.limit("g", connects_per_s=connects_per_s)
    machine.do(add(*numbered(4 * nodes), group="g"))
    own = [resource for resource, node in machine.held().items() if node == "a"]
    for resource in own:
        report(machine, resource, Condition.OPEN)
    machine.drain("a")
    return machine, own


def postpone(machine, *resources):
    handles = tuple(HandleRef(resource, 0, machine.token(resource)) for resource in resources)
    return machine.apply(Postpone("a", machine.incarnation("a"), handles))


def report(machine, resource, condition, streak=None):
    one = HandleReport(resource, 0, machine.token(resource), condition, streak=streak)
    machine.do(Report("a", machine.incarnation("a"), (one,)))


def test_next_holders_are_chosen_once_and_evenly():
    machine, own = stopping()

    first = postpone(machine, *own, *own)
    repeated = postpone(machine, *own)

    assert (len(first.changes), repeated.changes) == (4, ())
    assert {(machine.phase(one), machine.holder(one)) for one in own} == {(Phase.OPENING, "a")}
    assert Counter(machine.target(one).node for one in own) == {"b": 2, "c": 2}


@pytest.mark.parametrize("change", [remove, lambda id: PauseResources((id,)), lambda id: add(id, url="other")])
def test_removal_pause_and_update_are_not_postponed(change):
    machine, own = stopping()
    machine.do(change(own[0]))

    assert postpone(machine, own[0]).changes == ()


def test_move_without_another_node_is_not_postponed():
    machine, own = stopping(nodes=1)

    outcome = postpone(machine, *own)

    assert (rejected(outcome), outcome.changes) == (None, ())


def test_older_protocol_rejects_it():
    machine, own = stopping(protocol=Since.POSTPONE_MOVES - 1)

    assert rejected(postpone(machine, *own)) is Reason.UNSUPPORTED


@pytest.mark.parametrize(
    ("protocol", "scope", "phase"),
    [
        (PROTOCOL, Scope.ATTEMPT, Phase.RELEASING),
        (PROTOCOL, Scope.CALLBACK, Phase.OPENING),
        (Since.POSTPONE_MOVES - 1, Scope.ATTEMPT, Phase.OPENING),
    ],
)
def test_wait_ends_when_the_connection_is_lost(protocol, scope, phase):
    machine, own = stopping(protocol=protocol, connects_per_s=1)

    report(machine, own[0], Condition.RETRYING, Streak(1, Fault(), origin_since_ms=1, scope=scope))

    assert machine.phase(own[0]) is phase
