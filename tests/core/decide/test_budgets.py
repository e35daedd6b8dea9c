"""Budgets: granting and returning permits and sessions."""

from random import Random

import pytest
from msgspec.structs import replace

from pydrm.core.commands.budgets import EndHour, HoldBack, Return, ReturnPermits, SetBudget, Take, TakePermits
from pydrm.core.commands.nodes import Cordon
from pydrm.core.commands.resources import SetCheckpoint
from pydrm.core.decide.budgets import COOLDOWN_MS_MAX, may_wait_to_connect
from pydrm.core.decide.placement import placement
from pydrm.core.invariants import check
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.budgets import Budget
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State
from tests.core.build import Cluster, add, calls, cluster, numbered, remove, through_bytes
from tests.core.random_log import STEP_MAX, RandomLog
from tests.core.timed_cluster import timed_cluster


def of_group(*names: str, resources: int = 4, overlap: bool = False, **limits: float) -> Cluster:
    """*names* hold r0000, r0001, ... of group g."""
    c = cluster(*names, resources=numbered(resources), group="g", overlap=overlap)
    c.limit("g", **limits)
    return c


# --- connections ------------------------------------------------------------------------------------------------------


def test_no_more_connections_are_granted_than_the_limit() -> None:
    """The order of the log decides, whichever nodes ask."""
    c = of_group("a", "b", resources=6, connections=3)

    assert c.take(*numbered(6)) == numbered(3)
    assert c.permits() == 3


def test_one_command_cannot_exceed_the_limit() -> None:
    """Permits granted earlier in the command count toward the limit."""
    c = of_group("a", resources=4, connections=3)
    takes = tuple(Take(name, 0, c.token(name), "g") for name in numbered(4))

    assert c.do(TakePermits("a", 1, takes)) == Done(missing=("r0003",))
    assert c.permits() == 3


def test_permit_request_is_idempotent() -> None:
    """A claim has one connection, however often it reconnects."""
    c = of_group("a", resources=2, connections=1)
    c.take("r0000")

    assert c.take("r0000") == ["r0000"]
    assert c.permits() == 1


@pytest.mark.parametrize("end", ["released", "expired", "removed", "restarted"])
def test_a_permit_ends_with_the_claim(end: str) -> None:
    """However the claim ends."""
    c = of_group("a", resources=1, connections=1)
    c.take("r0000")
    match end:
        case "released":
            c.join("b")
            c.drain("a")
            c.release("r0000")
        case "expired":
            c.expire("a")
        case "removed":
            c.apply(remove("r0000"))
            c.release("r0000")
        case "restarted":
            c.restart("a")

    assert c.permits() == 0


def test_forcibly_released_handle_keeps_its_permit_until_closed() -> None:
    """Its connection may still be open, and the third party counts it."""
    c = of_group("a", "b", resources=1, connections=1)
    old = c.claim("r0000")
    c.take("r0000")
    c.force("r0000")
    assert c.take("r0000") == []

    c.expire(old.node)
    assert c.take("r0000") == ["r0000"]


def test_forcibly_released_node_gets_no_permit() -> None:
    """The node must not connect any more."""
    c = of_group("a", "b", resources=1, connections=2)
    old = c.claim("r0000")
    c.force("r0000")

    assert c.take("r0000", claim=old) == []


def test_ended_claim_gets_no_permit() -> None:
    """A delayed request changes nothing."""
    c = of_group("a", "b", resources=1, connections=1)
    old = c.claim("r0000")
    c.drain(old.node)
    c.release("r0000")

    assert c.take("r0000", claim=old) == []
    assert c.permits() == 0


def test_an_ended_incarnation_is_refused() -> None:
    """This applies to permits, returns and cooldowns."""
    c = of_group("a", "b", resources=1, connections=1)
    c.expire("a")

    for command in (TakePermits("a", 1, ()), HoldBack("a", 1, "g", 1000)):
        response = c.do(command)
        assert isinstance(response, Rejected)
        assert response.reason is Reason.EXPIRED


def test_with_overlap_two_connections_are_two_permits() -> None:
    """Both are open at the same time."""
    c = of_group("a", resources=2, overlap=True, connections=2)
    c.take("r0000", "r0001")
    c.join("b")
    moving = next(name for name in numbered(2) if c.phase(name) is Phase.OPENING)
    assert c.take(moving, claim=c.target(moving)) == []

    c.limit("g", connections=3)
    assert c.take(moving, claim=c.target(moving)) == [moving]
    c.open_target(moving)
    c.release(moving)
    assert c.permits() == 2


def test_a_returned_permit_can_be_granted_again() -> None:
    """For example while its holder waits for the next attempt."""
    c = of_group("a", resources=2, connections=1)
    c.take("r0000")
    c.give_back("r0000")

    assert c.take("r0001") == ["r0001"]
    assert c.take("r0000") == []


def test_a_late_return_does_not_take_the_permit_of_a_new_connection() -> None:
    """A delayed request must not allow an extra connection."""
    c = of_group("a", resources=2, connections=1)
    c.take("r0000")
    claim = c.claim("r0000")
    late = ReturnPermits("a", 1, (Return("r0000", 0, claim.token, claim.permitted),))
    c.take("r0000")
    c.do(late)

    assert c.permits() == 1
    assert c.take("r0001") == []


def test_lowering_a_limit_keeps_connections_and_blocks_new_permits() -> None:
    """Open connections stay open."""
    c = of_group("a", resources=4, connections=3)
    c.take(*numbered(3))
    c.limit("g", connections=2)
    c.give_back("r0000")
    assert (c.permits(), c.take("r0003")) == (2, [])

    c.give_back("r0001")
    assert c.take("r0003") == ["r0003"]


def test_existing_connections_count_even_above_a_new_limit() -> None:
    """They exist regardless of the limit, so no more are granted."""
    c = of_group("a", resources=4, connections=2)

    assert c.take(*numbered(3), opened=True) == numbered(3)
    assert c.permits() == 3
    assert c.take("r0003") == []


def test_group_change_applies_when_the_resource_is_reopened() -> None:
    """The old connection counts for the old group until it is closed."""
    c = of_group("a", resources=1, connections=1)
    c.take("r0000")
    c.apply(add("r0000", group="h"))
    assert (c.permits("g"), c.assignment("r0000").group) == (1, "g")

    c.release("r0000")
    assert (c.permits("g"), c.assignment("r0000").group) == (0, "h")
    assert c.state.index.groups == {"h": {"a": 1}}


def test_members_are_counted_by_node() -> None:
    """The share of each node follows from these numbers."""
    c = cluster("a", "b", resources=numbered(4), group="g")
    c.apply(add("other"))
    assert c.state.index.groups == {"g": {"a": 2, "b": 2}}

    c.expire("b")
    assert c.state.index.groups == {"g": {"a": 4}}
    c.apply(remove(*numbered(4)))
    c.settle()
    assert c.state.index.groups == {}


# --- sessions ---------------------------------------------------------------------------------------------------------


def test_session_limit_is_enforced() -> None:
    """Also by one resource that reconnects."""
    c = of_group("a", resources=2, sessions_per_day=3)

    assert c.take("r0000", "r0000", "r0000", "r0001") == ["r0000"] * 3
    assert c.budget().sessions == (3,)


def test_a_session_counts_for_24_full_hours() -> None:
    """It also counts for the rest of its starting hour, so no 24-hour window exceeds the limit."""
    c = of_group("a", resources=1, sessions_per_day=1)
    c.take("r0000")
    for _ in range(24):
        c.end_hour("g")
        assert c.take("r0000") == []

    c.end_hour("g")
    assert c.take("r0000") == ["r0000"]


def test_hour_rolls_over_only_once() -> None:
    """Two leaders may propose its end; the second proposal names an hour that is over."""
    c = of_group("a", resources=1, sessions_per_day=1)
    hour = c.budget().hour
    c.end_hour("g")

    response = c.do(EndHour("g", hour))
    assert isinstance(response, Rejected)
    assert response.reason is Reason.STALE


def test_changing_the_limit_keeps_the_session_count() -> None:
    """Otherwise setting the limit again would bypass it."""
    c = of_group("a", resources=2, sessions_per_day=1)
    c.take("r0000")
    c.limit("g", sessions_per_day=2, connects_per_s=1.0)

    assert c.take("r0001", "r0001") == ["r0001"]


def test_existing_connection_does_not_count_as_a_new_session() -> None:
    """Its session began earlier."""
    c = of_group("a", resources=1, sessions_per_day=1, connections=1)
    c.take("r0000", opened=True)

    assert c.budget().sessions == (0,)


# --- cooldowns --------------------------------------------------------------------------------------------------------


def test_group_in_cooldown_gets_no_permits() -> None:
    """Until that specific cooldown is ended."""
    c = of_group("a", resources=1, connections=1)
    held = c.start_cooldown("g", 1000)
    assert isinstance(held, Done)
    assert c.take("r0000") == []

    c.end_cooldown("g", held.number)
    assert c.take("r0000") == ["r0000"]


def test_latest_ending_cooldown_wins() -> None:
    """A later, shorter cooldown may end before or after a long one; only a clock could tell."""
    c = of_group("a", connections=1)
    for duration_ms in (5_000, 60_000, 1_000, 2_000):
        c.start_cooldown("g", duration_ms)

    assert [cooldown.duration_ms for cooldown in c.budget().cooldowns] == [60_000, 2_000]


def test_number_of_stored_cooldowns_is_bounded() -> None:
    """If there are too many, the last one is extended, never shortened."""
    c = of_group("a", connections=1)
    for duration_ms in range(60_000, 40_000, -1_000):
        c.start_cooldown("g", duration_ms)

    assert [h.duration_ms for h in c.budget().cooldowns] == [*range(60_000, 53_000, -1_000), 53_000]


def test_cooldown_applies_to_a_group_without_a_limit() -> None:
    """Its budget record exists for the duration of the cooldown."""
    c = cluster("a", resources=["r"], group="g")
    held = c.start_cooldown("g", 1000)
    assert isinstance(held, Done)
    assert c.budget().cooldowns

    c.end_cooldown("g", held.number)
    assert dict(c.state.budgets) == {}


@pytest.mark.parametrize("protocol", [6, 7])
@pytest.mark.parametrize(
    ("commands", "ends"),
    [
        ([add("ann", url="paid", group="ann@shop.example")], True),
        ([remove("ann")], True),
        ([remove("ann"), add("ann", group="ann@shop.example")], True),
        ([add("ann", group="ann@shop.example")], False),
        ([add("ann", weight=2, group="ann@shop.example")], False),
    ],
    ids=["changed", "removed", "removed and added", "unchanged", "only its weight"],
)
def test_changed_or_removed_definition_ends_its_own_cooldown(protocol, commands, ends) -> None:
    c = timed_cluster(1, protocol=protocol)
    c.apply(add("ann", group="ann@shop.example"))
    others = {"api.example.com", "bob@api.example.com", "ann@shop.example"}
    for name in (*others, "ann@api.example.com"):
        c.start_cooldown(name, 3_600_000)

    for command in commands:
        c.apply(command)
    c.settle()

    assert set(c.state.budgets) - others == (set() if ends and protocol == 7 else {"ann@api.example.com"})
    assert others <= set(c.state.budgets)


def test_end_of_an_own_cooldown_keeps_the_limits_of_that_name() -> None:
    c = timed_cluster(1)
    c.apply(add("ann"))
    c.limit("ann@api.example.com", connections=1)
    c.start_cooldown("ann@api.example.com", 3_600_000)

    c.apply(add("ann", url="paid"))

    assert (c.budget("ann@api.example.com").connections, c.budget("ann@api.example.com").cooldowns) == (1, ())


def test_new_checkpoint_does_not_end_a_cooldown() -> None:
    c = timed_cluster(1)
    c.apply(add("ann"))
    c.start_cooldown("ann@api.example.com", 3_600_000)

    assert isinstance(c.do(SetCheckpoint("ann", b"\x01")), Done)

    assert c.budget("ann@api.example.com").cooldowns


def test_drain_cost_is_independent_of_the_number_of_cooldowns() -> None:
    """A large provider's outage puts thousands of hosts in cooldown. Nodes must not miss renewals meanwhile."""

    def cost(in_cooldown: int) -> int:
        built = timed_cluster()
        built.checked = False
        built.apply(add(*numbered(300), group="feeds.example.com"))
        for number in range(in_cooldown):
            built.start_cooldown(f"api-{number}.example.com:8443", 60_000)
        return calls(built, Cordon("a", drains=True))

    assert cost(2_000) < 1.1 * cost(20)


@pytest.mark.parametrize(
    ("in_cooldown", "group", "waits"),
    [
        ("api.example.com:8443", "api.example.com", True),
        ("api.example.com:8443", "api.example.com:8443", True),
        ("[2001:db8::1]:8443", "2001:db8::1", True),
        ("api.example.com", "api.example.com", True),
        ("api.example.com", "", True),
        ("api.example.com:8443", "feeds.example.com", False),
    ],
)
def test_resource_stays_open_during_a_cooldown(in_cooldown: str, group: str, waits: bool) -> None:
    """A third party is named by host and port, and a group may be named by the host alone."""
    built = timed_cluster()
    ends = [built.start_cooldown(in_cooldown, duration_ms) for duration_ms in (60_000, 1_000)]

    assert may_wait_to_connect(built.state, group) is waits

    for end in ends:
        assert isinstance(end, Done)
        assert may_wait_to_connect(through_bytes(built.state), group) is waits
        built.end_cooldown(in_cooldown, end.number)
    assert not may_wait_to_connect(built.state, group)


def test_cooldown_is_bounded() -> None:
    """A requested delay of a year is retried after a day. Nodes cap the delay first; the core rejects longer ones."""
    c = cluster("a")

    for duration_ms in (0, -1, COOLDOWN_MS_MAX + 1):
        response = c.start_cooldown("g", duration_ms)
        assert isinstance(response, Rejected)
        assert response.reason is Reason.INVALID


# --- budgets ----------------------------------------------------------------------------------------------------------


def test_budget_without_limits_is_deleted() -> None:
    """Unless it is in a cooldown."""
    c = of_group("a", connections=1)
    c.start_cooldown("g", 1000)
    c.limit("g")
    assert c.budget() == Budget("g", cooldowns=c.budget().cooldowns)

    c.end_cooldown("g", c.budget().cooldowns[0].number)
    assert dict(c.state.budgets) == {}


def test_the_same_budget_again_changes_nothing() -> None:
    """The command is idempotent."""
    c = of_group("a", connections=1, sessions_per_day=5)
    digest = c.state.digest

    assert c.limit("g", connections=1, sessions_per_day=5) == Done(unchanged=1)
    assert c.limit("h") == Done(unchanged=1)
    assert c.state.digest == digest


def test_if_absent_keeps_an_existing_limit() -> None:
    """Configurations use this. A cooldown alone is not a limit, and it continues."""
    timed_cluster = cluster("a")
    timed_cluster.limit("g", connections=9)
    timed_cluster.start_cooldown("h", 1000)

    assert timed_cluster.do(SetBudget("g", connections=2, if_absent=True)) == Done(unchanged=1)
    assert timed_cluster.do(SetBudget("h", connections=2, if_absent=True)) == Done(updated=1)
    assert timed_cluster.do(SetBudget("h", connections=3, if_absent=True)) == Done(unchanged=1)

    assert timed_cluster.state.budgets["g"].connections == 9
    assert timed_cluster.state.budgets["h"].connections == 2
    assert len(timed_cluster.state.budgets["h"].cooldowns) == 1


@pytest.mark.parametrize(
    "command",
    [
        SetBudget("", connections=1),
        SetBudget("g" * 257, connections=1),
        SetBudget("g", connections=-1),
        SetBudget("g", connects_per_s=float("nan")),
        SetBudget("g", requests_per_s=float("inf")),
    ],
)
def test_invalid_budget_is_rejected(command: SetBudget) -> None:
    """The manager validates first; this check covers other senders."""
    response = cluster("a").do(command)

    assert isinstance(response, Rejected)
    assert response.reason is Reason.INVALID


def test_budgets_survive_a_snapshot() -> None:
    """Permits are stored in the claims, and their count is rebuilt."""
    c = of_group("a", "b", connections=3, sessions_per_day=9)
    c.take("r0000", "r0001")
    c.start_cooldown("g", 1000)

    restored = through_bytes(c.state)
    assert dict(restored.budgets) == dict(c.state.budgets)
    assert restored.index.permits == {"g": 2}
    assert check(restored) == []


def test_digests_of_records_without_a_group_are_unchanged() -> None:
    """Replicas of both versions agree as long as no resource has a group."""
    assignment = cluster("a", resources=["r"]).assignment("r")
    assert assignment.holder is not None

    assert len(replace(assignment, group="g").parts()) == len(assignment.parts()) + 1
    assert len(replace(assignment.holder, permit="g", permitted=1).parts()) == len(assignment.holder.parts()) + 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_no_grant_ever_exceeds_a_limit(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only connections that predate the limit, or its reduction, can exceed it."""
    monkeypatch.setattr(placement, "STEP_ASSIGNMENTS_MAX", STEP_MAX)
    assert look_at_grants(seed, steps=1500) >= 0


@pytest.mark.slow
def test_random_runs_include_grants(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the previous test would prove nothing."""
    monkeypatch.setattr(placement, "STEP_ASSIGNMENTS_MAX", STEP_MAX)
    assert sum(look_at_grants(seed, steps=500) for seed in range(16)) > 5


def look_at_grants(seed: int, *, steps: int) -> int:
    """Execute a random run. Return the number of permits granted."""
    log = RandomLog(Random(seed).randrange(10**9))
    granted = 0
    before = permits(log.state)
    for request, _ in log.go_on(steps):
        after = permits(log.state)
        command = request.command
        if isinstance(command, TakePermits):
            for group, count in after.items():
                adopted = sum(take.opened for take in command.takes)
                budget = log.state.budgets.get(group)
                if count > before.get(group, 0) and budget is not None and not adopted:
                    assert count <= budget.connections
                    granted += 1
        elif not isinstance(command, TakePermits):
            assert all(count <= before.get(group, 0) for group, count in after.items())
        for budget in log.state.budgets.values():
            assert len(budget.sessions) <= 25
        before = after
    assert check(log.state) == []
    return granted


def permits(state: State) -> dict[str, int]:
    return dict(state.index.permits)


def test_force_released_holder_can_return_its_permit() -> None:
    built = cluster("a", "b")
    built.limit("g", connections=1)
    built.apply(add("r", group="g"))
    built.take("r")
    former = built.claim("r")
    built.force("r")
    assert built.take("r") == []

    built.do(ReturnPermits(former.node, former.incarnation, (Return("r", 0, former.token, former.permitted),)))

    assert built.take("r") == ["r"]
