"""The order of an anti-affinity group's moves, on nodes that know different parts of the log."""

import pytest
from msgspec import msgpack

from pydrm.agent.pacing.staggering import Staggering
from pydrm.core.state.changes import Cause
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import Definition, Record


def record_of(id):
    return Record(Definition(id, "feed", msgpack.encode({"apart": "btc"}), 1, False), revision=1)


def assignment(id, phase, token=0, condition=Condition.OPEN):
    return Assignment(id, 0, phase, holder=Holder("a", 1, token, 1, condition) if token else None)


def apply(nodes, *changes):
    for node in nodes:
        for one, cause in changes:
            node.record(one, record_of(one.resource), cause, 0.0)


@pytest.mark.parametrize(("condition", "next_to_close"), [(Condition.OPENING, "moved"), (Condition.OPEN, "other")])
def test_node_that_has_loaded_a_snapshot_lets_the_same_resource_close(condition, next_to_close):
    informed, restored = (Staggering(20.0, on_turn=lambda resource: None) for _ in range(2))
    closed = assignment("moved", Phase.WAITING)
    apply([informed], (assignment("moved", Phase.RELEASING, 1), Cause.STOPPED), (closed, Cause.RELEASED))
    restored.restored([closed, assignment("other", Phase.HELD, 2)], mine=[], now=0.0)
    releases = {
        "other": assignment("other", Phase.RELEASING, 2),
        "moved": assignment("moved", Phase.RELEASING, 3, condition),
    }

    apply(
        [informed, restored],
        (assignment("moved", Phase.HELD, 3, Condition.OPENING), Cause.PLACED),
        (assignment("moved", Phase.HELD, 3, condition), Cause.REPORTED),
        *((one, Cause.BALANCED) for one in releases.values()),
    )

    assert [id for id, one in releases.items() if informed.may_close(one, record_of(id))] == [next_to_close]
    assert restored.may_close(releases[next_to_close], record_of(next_to_close))
    assert restored.may_close(releases["moved"], record_of("moved")) == (next_to_close == "moved")


def test_resource_that_was_paused_in_an_old_snapshot_waits_for_its_turn():
    node = Staggering(20.0, on_turn=lambda resource: None)
    node.restored([assignment("resumed", Phase.SUSPENDED), assignment("other", Phase.HELD, 2)], mine=[], now=-20.0)
    node.tick(0.0)
    releases = {
        "other": assignment("other", Phase.RELEASING, 2),
        "resumed": assignment("resumed", Phase.RELEASING, 3, Condition.OPENING),
    }

    apply(
        [node],
        (assignment("resumed", Phase.HELD, 3, Condition.OPENING), Cause.PLACED),
        *((one, Cause.DRAINED) for one in releases.values()),
    )

    assert [id for id, one in releases.items() if node.may_close(one, record_of(id))] == ["other"]
