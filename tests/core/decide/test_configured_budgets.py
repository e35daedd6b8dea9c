"""An edited budget applies once the nodes agree on it, unless the budget was changed at run time."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.budgets import ApplyBudget, SetBudget
from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.capabilities import BUDGETS_HOOK
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import rejected, through_bytes
from tests.core.timed_cluster import TimedCluster, timed_cluster

OLD, NEW = SetBudget("g", connections=5), SetBudget("g", connections=2)
EDIT = ApplyBudget("new", NEW)
CHANGED = Rejected(Reason.STALE, "the budget of g was changed at run time")


def deployed(*digests: str, protocol: int = PROTOCOL) -> TimedCluster:
    """Return nodes with these digests of their budgets, after one has added `OLD` from its configuration."""
    machine = timed_cluster(len(digests), protocol=protocol)
    for name, digest in zip("abcdef", digests, strict=False):
        hooks = (BUDGETS_HOOK + digest,) if digest else ()
        machine.do(Describe(name, machine.incarnation(name), ("websocket",), hooks=hooks))
    machine.do(replace(OLD, if_absent=True))
    return machine


def test_edit_applies_once_and_can_be_repeated():
    machine = deployed("new", "new", "")

    assert [machine.do(EDIT), machine.do(EDIT)] == [Done(updated=1), Done(unchanged=1)]
    assert (machine.budget().connections, machine.state.configured_budgets) == (2, {"g"})


@pytest.mark.parametrize("budget", [OLD, NEW])
def test_nothing_applies_while_a_node_has_other_budgets(budget):
    machine = deployed("new", "old", "new")

    assert machine.do(ApplyBudget("new", budget)) == Rejected(Reason.STALE, "b has other budgets")


def test_canary_does_not_apply_its_edit_while_most_voters_are_down():
    machine = deployed("new", *["old"] * 5)
    for name in "bcdef":
        machine.crash(name)

    assert rejected(machine.apply(EDIT)) is Reason.STALE


@pytest.mark.parametrize("connections", [0, 1, 20], ids=["removed", "lowered", "raised"])
def test_change_at_run_time_stays(connections):
    machine = deployed("new")
    machine.limit("g", connections=connections)

    assert machine.do(EDIT) == CHANGED
    assert machine.budget().connections == connections


def test_start_of_a_node_does_not_make_a_changed_budget_configured():
    machine = deployed("new")
    machine.limit("g", connections=20)

    machine.do(replace(NEW, if_absent=True))

    assert machine.do(EDIT) == CHANGED


def test_call_that_changes_nothing_leaves_the_budget_to_the_configuration():
    machine = deployed("new")

    machine.do(OLD)

    assert machine.do(EDIT) == Done(updated=1)


def test_edit_keeps_the_cooldown_and_the_used_sessions():
    machine = deployed("new")
    machine.do(ApplyBudget("new", SetBudget("g", sessions_per_day=9)))
    machine.start_cooldown("g", 1000)
    before = machine.budget()

    machine.do(ApplyBudget("new", SetBudget("g", sessions_per_day=3)))

    assert machine.budget() == replace(before, sessions_per_day=3)


def test_limit_per_node_is_edited_too():
    machine = deployed("new")
    edit = ApplyBudget("new", SetBudget("g", connections_per_node=3))

    assert [machine.do(edit), machine.do(edit)] == [Done(updated=1), Done(unchanged=1)]
    assert machine.state.per_node == {"g": 3}


def test_protocol_9_records_no_origin_and_applies_no_edit():
    machine = deployed("new", protocol=9)

    assert rejected(machine.apply(EDIT)) is Reason.UNSUPPORTED
    assert machine.state.configured_budgets == set()


def test_budget_from_protocol_9_is_edited_only_after_it_has_equalled_the_configuration():
    machine = deployed("new", protocol=9)
    machine.do(RaiseProtocol(PROTOCOL))

    responses = [machine.do(command) for command in (EDIT, ApplyBudget("new", OLD), EDIT)]

    assert responses == [CHANGED, Done(unchanged=1), Done(updated=1)]


def test_origin_is_in_the_digest_and_in_a_snapshot():
    machine = deployed("new")
    restored = through_bytes(machine.state)
    assert (restored.configured_budgets, restored.digest) == ({"g"}, machine.digest)

    restored.configured_budgets = frozenset()

    assert restored.digest != machine.digest
