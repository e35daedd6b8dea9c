"""`check` detects and describes each kind of injected corruption."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from pydrm.core.invariants import check
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.budgets import Budget, Cooldown
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.state import State
from tests.core.build import add, cluster, remove


def machine() -> State:
    """Build a state with every phase: held, opening, releasing, removing with a pending definition, and waiting."""
    built = cluster("a", resources=["r1", "r2", "r3"], overlap=True)
    built.join("b")
    built.apply(add("r4", "r5", "r6", "r7"))
    built.apply(remove("r4"))
    built.apply(add("r4", url="ws://next"))
    built.apply(add("r5", url="ws://next"))
    built.apply(add("r8", group="g"))
    built.limit("g", connections=3)
    built.take("r8")
    built.start_cooldown("g", 1_000)
    return built.state


def change(state: State, resource: str, **fields: Any) -> None:
    """Corrupt one assignment but keep its digest and index consistent, so that only this corruption is found."""
    old = state.assignments[resource, 0]
    new = replace(old, **fields)
    state.index.update(old, new, state.needs(resource))
    state.assignments.put((resource, 0), new)


def holder_of(state: State, resource: str, **fields: Any) -> Any:
    return replace(state.assignments[resource, 0].holder, **fields)  # type: ignore[type-var]


def two_at_the_same_token(state: State) -> None:
    change(state, "r6", holder=holder_of(state, "r6", token=holder_of(state, "r7").token))


def forget_the_assignment(state: State, resource: str) -> None:
    state.index.update(state.assignments[resource, 0], None, state.needs(resource))
    state.assignments.drop((resource, 0))


DAMAGE: dict[str, tuple[Callable[[State], Any], str]] = {
    "held by nobody": (lambda s: change(s, "r1", phase=Phase.HELD, holder=None), "is held with holder None"),
    "waiting with a holder": (lambda s: change(s, "r1", phase=Phase.WAITING), "is waiting with holder Holder"),
    "a ticket that waits for nothing": (lambda s: change(s, "r1", ticket=1), "with ticket 1"),
    "held with a target": (lambda s: change(s, "r1", target=holder_of(s, "r1", token=1)), "is held with a target"),
    "opening nowhere": (lambda s: change(s, "r1", phase=Phase.OPENING), "is opening without a target"),
    "an old revision held": (lambda s: change(s, "r1", holder=holder_of(s, "r1", revision=0)), "is held at revision 0"),
    "a token twice": (two_at_the_same_token, "is used 2 times"),
    "a token to come": (lambda s: change(s, "r1", holder=holder_of(s, "r1", token=999)), "is not below the counter"),
    "a holder that never joined": (
        lambda s: change(s, "r1", holder=holder_of(s, "r1", node="z")),
        "may be held by ('z', 1)",
    ),
    "defined and not assigned": (lambda s: forget_the_assignment(s, "r1"), "is defined and has no assignment"),
    "assigned and not defined": (lambda s: s.records.drop("r1"), "is assigned and not defined"),
    "under another key": (lambda s: s.assignments.put(("r9", 0), s.assignments["r1", 0]), "under another key"),
    "following without removal": (
        lambda s: s.records.put("r1", replace(s.records["r1"], following=s.records["r1"].definition)),
        "has a pending definition and is held",
    ),
    "a wrong count": (lambda s: s.index.statuses.popitem(), "index.statuses is"),
    "a digest that missed a record": (lambda s: dict.pop(s.nodes, "b"), "the digest of nodes"),
    "an index that missed a change": (lambda s: s.index.moving.clear(), "index.moving is {}"),
    "an index out of order": (
        lambda s: s.index.handles["a", 1]._ranges.update({0: dict(reversed(list(s.index.handles["a", 1].items())))}),
        "index.handles of ('a', 1) is not in the order",
    ),
    "an end that was not noted": (
        lambda s: s.nodes.put("a", replace(s.nodes["a"], state=NodeState.LEFT)),
        "has ended and is not marked as dead",
    ),
    "a living one that is noted as dead": (lambda s: s.index.ended(("a", 1)), "index.dead has ('a', 1)"),
    "a permit that was not counted": (lambda s: s.index.permits.clear(), "index.permits is {}, should be {'g': 1}"),
    "a member that was not counted": (lambda s: s.index.groups.clear(), "index.groups is {}, should be {'g':"),
    "a budget under another's name": (lambda s: s.budgets.put("h", s.budgets["g"]), "is stored under another name"),
    "a budget of nothing": (lambda s: s.budgets.put("g", Budget("g")), "has a budget without limits and cooldowns"),
    "a holdback that others outlast": (
        lambda s: s.budgets.put("g", Budget("g", cooldowns=(Cooldown(1, 1000), Cooldown(2, 1000)))),
        "has redundant cooldowns",
    ),
    "a holdback to come": (
        lambda s: s.budgets.put("g", Budget("g", cooldowns=(Cooldown(999, 1000),))),
        "a number of the budget of g is not below the counter",
    ),
    "a session of the dead": (lambda s: s.sessions.forget_below(("a", 0), 7), "still has a session"),
}


def test_state_written_by_apply_has_no_violations():
    """The example below is healthy before it is damaged."""
    assert check(machine()) == []


@pytest.mark.parametrize("name", DAMAGE)
def test_corruption_is_detected_and_described(name: str):
    damage, words = DAMAGE[name]
    state = machine()

    damage(state)

    assert any(words in found for found in check(state)), check(state)
