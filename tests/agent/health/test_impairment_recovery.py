"""When an impaired node starts a trial, with which resource, and when it has recovered."""

import asyncio

import pytest

from pydrm.core.state.records.assignments import Condition, Holder, Phase
from pydrm.system.file_limit import file_limit
from tests.agent.health.checked_node import MOSTLY_X, SPREAD, CheckedNode
from tests.agent.scripted import in_virtual_time

pytestmark = pytest.mark.pure

# Without a successful probe, the first trial is due after 60 s. The node looks for one every 10 s.
FIRST_TRIAL_S = 72


async def impaired_by(*failing, resources=MOSTLY_X, **failure):
    """Return a node that has just reported itself as impaired."""
    node = CheckedNode(resources)
    node.give_up(*failing, **failure)
    assert await node.status_after(6.5) == "impaired"
    return node


async def restarted(resources, reported):
    """Return an impaired node that knows only the resource that it has *reported*."""
    node = CheckedNode(resources)
    await asyncio.sleep(1)
    node.rejoin_impaired(reported)
    return node


async def in_trial(**failure):
    """Return a node that has just begun to open x0 as its first trial."""
    node = await impaired_by("x0", "x1", **failure)
    node.reachable.add("x")
    async with asyncio.timeout(FIRST_TRIAL_S):
        while not node.trials:
            await asyncio.sleep(1)
    assert node.trials == ["x0"]
    return node


# --- recovery through a trial


@in_virtual_time
async def test_node_recovers_once_its_trial_has_stayed_open():
    node = await in_trial()
    assert await node.status_after(10) == "impaired"

    node.open("x0")

    assert await node.status_after(3) == "impaired"
    assert await node.status_after(3) == "healthy"


@in_virtual_time
async def test_trial_continues_when_another_resource_is_given_up():
    node = await in_trial()
    node.open("x0")

    node.give_up("y0")

    assert await node.status_after(7) == "healthy"


@in_virtual_time
async def test_lost_report_of_recovery_is_repeated_without_another_trial():
    node = await in_trial()
    node.losses = 1

    node.open("x0")

    assert await node.status_after(8) == "healthy"


@in_virtual_time
async def test_file_limit_does_not_delay_the_recovery_from_other_failures(monkeypatch):
    monkeypatch.setattr(file_limit, "has_room_for", lambda files: False)
    node = await in_trial()

    node.open("x0")

    assert await node.status_after(7) == "healthy"


# --- recovery without a trial


@in_virtual_time
async def test_new_stable_connection_at_any_third_party_ends_the_impairment():
    node = await impaired_by("x0", "y0", "z0", resources=SPREAD)

    node.open("v0")

    assert await node.status_after(3) == "impaired"
    assert await node.status_after(3) == "healthy"


@in_virtual_time
async def test_connection_from_before_the_failures_does_not_end_the_impairment():
    node = CheckedNode(SPREAD)
    node.open("v0")
    await asyncio.sleep(1)

    node.give_up("x0", "y0", "z0")

    assert await node.status_after(30) == "impaired"


@pytest.mark.parametrize(
    ("opened", "is_rest_paused", "status"),
    [("x2", False, "impaired"), ("x2", True, "healthy"), ("y0", False, "impaired")],
)
@in_virtual_time
async def test_dominant_third_party_needs_a_trial_unless_no_resource_is_left_for_one(opened, is_rest_paused, status):
    node = await impaired_by("x0", "x1")

    node.open(opened)
    if is_rest_paused:
        node.pause(*(resource for resource in MOSTLY_X if resource != opened))

    assert await node.status_after(10) == status


@in_virtual_time
async def test_node_that_holds_everything_stays_impaired_while_the_dominant_third_party_fails():
    node = await impaired_by("x0", "x1")

    node.place(*MOSTLY_X, on="a", condition=Condition.RETRYING)
    node.open("y0")

    assert await node.status_after(10) == "impaired"


# --- when a trial starts


@in_virtual_time
async def test_failing_third_party_is_probed_every_ten_seconds_and_gets_no_trial():
    node = await impaired_by("x0", "x1", has_probe=True)
    node.probes.clear()

    assert await node.trials_after(95) == []
    assert node.probes == ["x"] * 9


@in_virtual_time
async def test_second_trial_waits_twice_as_long_from_the_failure_of_the_first_although_probes_succeed():
    node = await in_trial(has_probe=True)
    await asyncio.sleep(30)

    node.give_up("x0", has_probe=True)

    assert len(await node.trials_after(115)) == 1
    assert len(await node.trials_after(10)) == 2


@in_virtual_time
async def test_trial_that_cannot_connect_makes_the_next_one_wait_for_a_probe():
    node = await in_trial()
    node.reachable.clear()

    node.give_up("x0", has_probe=True, again=True)

    assert await node.trials_after(150) == ["x0"]


@in_virtual_time
async def test_next_trial_waits_while_the_last_one_is_opening_but_not_for_its_first_request():
    """A webhook is open without a request, and may not get an event for days."""
    node = await in_trial()
    assert await node.trials_after(150) == ["x0"]

    node.open("x0", has_response=False)

    assert await node.trials_after(2) == ["x0", "x1"]


@in_virtual_time
async def test_lost_request_for_a_trial_does_not_double_the_interval():
    node = await impaired_by("x0", "x1", has_probe=True)
    node.losses = 1

    node.reachable.add("x")

    assert await node.trials_after(25) == ["x0"]


@in_virtual_time
async def test_failing_probe_does_not_prevent_a_trial_once_its_resources_are_paused():
    node = await impaired_by("x0", "x1", has_probe=True)

    node.pause("x0", "x1")

    assert len(await node.trials_after(FIRST_TRIAL_S)) == 1


# --- which resource it takes


@pytest.mark.parametrize(("resources", "reported", "is_avoided"), [(SPREAD, "v0", True), (MOSTLY_X, "x5", False)])
@in_virtual_time
async def test_trial_avoids_the_third_party_that_failed_unless_it_is_dominant(resources, reported, is_avoided):
    node = await restarted(resources, reported)

    [trial] = await node.trials_after(FIRST_TRIAL_S)

    assert (trial[0] != reported[0]) == is_avoided


@in_virtual_time
async def test_trial_uses_the_third_party_that_failed_if_no_other_resource_can_move():
    node = await restarted(SPREAD, "v0")

    node.never_given_up.update(resource for resource in SPREAD if resource[0] != "v")

    assert await node.trials_after(FIRST_TRIAL_S) == ["v0"]


@in_virtual_time
async def test_trial_starts_although_the_reported_resource_was_removed():
    node = await restarted(SPREAD, "v0")

    node.remove("v0")

    assert len(await node.trials_after(FIRST_TRIAL_S)) == 1


@pytest.mark.parametrize(
    "obstruct",
    [
        pytest.param(lambda node: node.place("x0", condition=Condition.RETRYING), id="it is failing"),
        pytest.param(lambda node: node.place("x0", phase=Phase.RELEASING), id="it is moving"),
        pytest.param(lambda node: node.place("x0", previous="c"), id="an operator has moved it"),
        pytest.param(lambda node: node.never_given_up.add("x0"), id="it would not be given back"),
        pytest.param(lambda node: node.place("x0", excluded=(Holder("a", 1, 900, 1),)), id="it may still be open here"),
    ],
)
@in_virtual_time
async def test_trial_skips_a_resource_that_must_not_move_here(obstruct):
    node = await restarted(["x0", "x1"], "x0")

    obstruct(node)

    assert await node.trials_after(FIRST_TRIAL_S) == ["x1"]
