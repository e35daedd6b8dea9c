"""Which failures make a node report itself as impaired, and when it rejoins rebalancing instead."""

import asyncio

import pytest

from pydrm.agent.health.self_check import EVIDENCE_S
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.capabilities import Capabilities
from pydrm.system.file_limit import file_limit
from tests.agent.health.checked_node import MOSTLY_X, SPREAD, CheckedNode
from tests.agent.scripted import in_virtual_time

pytestmark = pytest.mark.pure

OPEN, OPENING, RETRYING = Condition.OPEN, Condition.OPENING, Condition.RETRYING

# A node waits up to 60 s for evidence.
ASSESSED_S = 63


# --- how much evidence is enough


@pytest.mark.parametrize(
    ("resources", "working", "failing", "status"),
    [
        pytest.param(SPREAD, ["v0"], ["x0", "y0", "z0"], "impaired", id="three third parties"),
        pytest.param(SPREAD, [], ["x0", "x1", "x2"], "healthy", id="one customer"),
        pytest.param(MOSTLY_X, [], ["x0", "x1"], "impaired", id="two failures and nothing works"),
        pytest.param(MOSTLY_X, ["y0"], ["x0", "x1"], "healthy", id="two failures and another works"),
        pytest.param(MOSTLY_X, ["y0"], ["x0", "x1", "x2"], "impaired", id="three failures and another works"),
    ],
)
@in_virtual_time
async def test_node_is_impaired_only_by_enough_failures(resources, working, failing, status):
    node = CheckedNode(resources)
    node.open(*working)
    await asyncio.sleep(1)

    node.give_up(*failing)

    assert await node.status_after(ASSESSED_S) == status


@in_virtual_time
async def test_paused_resources_do_not_keep_a_third_party_from_being_dominant():
    node = CheckedNode(SPREAD)
    node.pause(*(resource for resource in SPREAD if resource[0] != "x"))

    node.give_up("x0", "x1")

    assert await node.status_after(10) == "impaired"


@in_virtual_time
async def test_failures_that_are_far_apart_do_not_add_up():
    node = CheckedNode(MOSTLY_X)
    node.give_up("x0")
    await asyncio.sleep(EVIDENCE_S)

    node.give_up("x1")

    assert await node.status_after(10) == "suspected"


@in_virtual_time
async def test_resource_that_has_not_worked_since_it_last_failed_here_is_no_new_evidence():
    node = CheckedNode(MOSTLY_X)

    node.give_up("x0", "x1", again=True)

    assert await node.status_after(10) == "healthy"


@in_virtual_time
async def test_node_is_not_impaired_before_all_nodes_support_that():
    node = CheckedNode(MOSTLY_X, protocol=2)

    node.give_up("x0", "x1")

    assert await node.status_after(10) != "impaired"


# --- what happens on other nodes


@pytest.mark.parametrize("open_s", [0, 3])
@in_virtual_time
async def test_resource_that_does_not_stay_open_elsewhere_is_no_evidence(open_s):
    node = CheckedNode(MOSTLY_X)
    node.give_up("x0", "x1")
    await asyncio.sleep(open_s)

    node.place("x0", "x1", condition=OPENING)

    assert await node.status_after(ASSESSED_S) == "healthy"


@in_virtual_time
async def test_resource_that_is_open_on_this_node_again_is_no_evidence():
    node = CheckedNode(MOSTLY_X, kind="http_poll")
    node.give_up("x0", "x1")

    node.open("x0", "x1", has_response=False)

    assert await node.status_after(ASSESSED_S) == "healthy"


@in_virtual_time
async def test_resources_that_open_elsewhere_after_the_assessment_are_still_evidence():
    node = CheckedNode(MOSTLY_X)
    node.give_up("x0", "x1", then=OPENING)
    assert await node.status_after(ASSESSED_S) == "healthy"

    node.place("x0", "x1")

    assert await node.status_after(10) == "impaired"


@pytest.mark.parametrize(
    ("kind", "wait_s", "next_tries_ms", "status"),
    [
        pytest.param("websocket", 30, [5000], "healthy", id="connection"),
        pytest.param("http_poll", 0, [5000], "healthy", id="poll without a wait"),
        pytest.param("http_poll", 30, [5000], "impaired", id="poll that keeps its wait"),
        pytest.param("webhook", 0, [5000], "impaired", id="webhook that keeps its wait"),
        pytest.param("webhook", 0, [5000, 9000], "healthy", id="webhook that has tried again"),
        pytest.param("webhook", 0, [0], "healthy", id="webhook that retries at once"),
    ],
)
@in_virtual_time
async def test_resource_is_no_evidence_if_its_next_holder_has_failed_too(kind, wait_s, next_tries_ms, status):
    """A holder that only waits for the time that this node has set is reported as retrying, but has not failed."""
    node = CheckedNode(MOSTLY_X, kind=kind)
    node.give_up("x0", "x1", wait_s=wait_s)
    for next_try_ms in next_tries_ms:
        node.place("x0", "x1", condition=RETRYING, next_try_ms=next_try_ms)
        await asyncio.sleep(3)

    node.place("x0", "x1")

    assert await node.status_after(10) == status


@pytest.mark.parametrize(
    ("others", "status"),
    [([RETRYING, OPENING], "healthy"), ([RETRYING, OPEN], "impaired"), ([OPENING, OPENING], "impaired")],
)
@in_virtual_time
async def test_failure_while_the_third_party_is_down_for_other_nodes_is_no_evidence(others, status):
    node = CheckedNode(["x0", "x1", "x2", "x3"])
    node.place("x2", condition=others[0])
    node.place("x3", condition=others[1])
    node.give_up("x0", "x1", then=OPENING)
    await asyncio.sleep(3)

    node.place("x0", "x1", "x2", "x3")

    assert await node.status_after(10) == status


@in_virtual_time
async def test_later_outage_of_the_third_party_does_not_excuse_earlier_failures():
    node = CheckedNode(["x0", "x1", "x2", "x3"])
    node.give_up("x0", "x1", then=OPENING)
    await asyncio.sleep(3)
    node.place("x2", condition=RETRYING)
    node.give_up("x3", then=OPENING)
    await asyncio.sleep(3)

    node.place("x0", "x1", "x2", "x3")

    assert await node.status_after(10) == "impaired"


# --- probes


@in_virtual_time
async def test_node_that_still_cannot_connect_after_an_outage_is_impaired():
    """Resources that share a connection also share the probe of the one that has tried to connect."""
    node = CheckedNode(MOSTLY_X)
    node.open("y0")
    node.give_up("x0", has_probe=True, then=RETRYING)
    node.give_up("x1", "x2", then=RETRYING)
    await asyncio.sleep(3)

    node.place("x0", "x1", "x2")

    assert await node.status_after(10) == "impaired"


@pytest.mark.parametrize(("reachable", "status"), [("z", "impaired"), ("yz", "suspected")])
@in_virtual_time
async def test_successful_probe_refutes_only_the_failures_at_its_third_party(reachable, status):
    node = CheckedNode(SPREAD)
    node.reachable.update(reachable)

    node.give_up("w0", "x0", "y0", "z0", has_probe=True)

    assert await node.status_after(10) == status


# --- what works on this node


@pytest.mark.parametrize(
    ("resources", "failing", "has_probe", "opened", "status"),
    [
        pytest.param(SPREAD, ["x0", "y0", "z0"], False, "v0", "healthy", id="at any third party"),
        pytest.param(MOSTLY_X, ["x0", "x1", "x2"], False, "y0", "impaired", id="not at the dominant one"),
        pytest.param(MOSTLY_X, ["x0", "x1", "x2"], False, "x3", "healthy", id="at the dominant one"),
        pytest.param(MOSTLY_X, ["x0", "x1", "x2"], True, "x3", "impaired", id="although the probe fails"),
    ],
)
@in_virtual_time
async def test_later_success_on_this_node_refutes_failures(resources, failing, has_probe, opened, status):
    node = CheckedNode(resources)
    node.give_up(*failing, has_probe=has_probe)
    await asyncio.sleep(4)

    node.open(opened)
    await asyncio.sleep(10)

    assert node.status == status
    assert any(command.reason for command in node.proposals) == (status == "impaired")


@pytest.mark.parametrize(("kind", "status"), [("webhook", "healthy"), ("websocket", "impaired")])
@in_virtual_time
async def test_delivery_refutes_failures_but_a_message_on_an_older_connection_does_not(kind, status):
    """A firewall may keep established connections while it blocks new ones."""
    node = CheckedNode(SPREAD, kind=kind)
    node.open("v0")
    node.give_up("x0", "y0", "z0")
    await asyncio.sleep(2)

    node.note_message("v0")

    assert await node.status_after(10) == status


@in_virtual_time
async def test_removed_resource_that_is_still_open_is_ignored():
    node = CheckedNode(MOSTLY_X)
    node.open("y0")
    node.give_up("x0", "x1")

    node.remove("y0")

    assert await node.status_after(10) == "impaired"


# --- failures in the application


@pytest.mark.parametrize(("later_s", "status"), [(3, "healthy"), (10, "impaired")])
@in_virtual_time
async def test_failure_in_the_app_counts_only_if_an_earlier_one_already_works_elsewhere(later_s, status):
    """Otherwise the application's database may have been down for all nodes."""
    node = CheckedNode(MOSTLY_X)
    node.give_up("x0", in_app=True)
    await asyncio.sleep(later_s)

    node.give_up("x1", "x2", in_app=True)

    assert await node.status_after(10) == status


@pytest.mark.parametrize(
    ("was_in_app", "elsewhere", "status"),
    [(True, OPEN, "impaired"), (True, OPENING, "healthy"), (False, OPEN, "healthy")],
)
@in_virtual_time
async def test_failure_in_the_app_counts_if_it_recurs_after_working_elsewhere(was_in_app, elsewhere, status):
    node = CheckedNode(MOSTLY_X)
    node.open("y0")  # while that works, two failures are not enough
    node.give_up("x0", "x1", in_app=was_in_app, then=elsewhere)
    await asyncio.sleep(EVIDENCE_S + 5)
    node.remove("y0")

    node.give_up("x0", "x1", in_app=True)

    assert await node.status_after(10) == status


# --- the open file limit


@pytest.mark.parametrize(
    ("free_files", "capacity", "status"), [(4, 1000, "healthy"), (3, 1000, "impaired"), (4, 2000, "impaired")]
)
@in_virtual_time
async def test_lack_of_files_impairs_a_node_only_if_its_share_would_not_fit(free_files, capacity, status, monkeypatch):
    monkeypatch.setattr(file_limit, "has_room_for", lambda files: files <= free_files)
    node = CheckedNode(MOSTLY_X)
    node.state.capabilities.put("a", Capabilities("a", 1, ("websocket",), capacity=capacity))

    node.give_up("x0", "x1", lacks_files=True)
    await asyncio.sleep(10)

    assert node.status == status
    assert len(node.proposals) == 1


@in_virtual_time
async def test_free_files_do_not_excuse_other_failures(monkeypatch):
    monkeypatch.setattr(file_limit, "has_room_for", lambda files: True)
    node = CheckedNode(MOSTLY_X)

    node.give_up("x0", lacks_files=True)
    node.give_up("x1", "x2")

    assert await node.status_after(10) == "impaired"


# --- the end of the assessment


@in_virtual_time
async def test_node_rejoins_rebalancing_as_soon_as_the_resource_fails_elsewhere_too():
    node = CheckedNode(MOSTLY_X)

    node.give_up("x0", has_probe=True, then=RETRYING)

    assert await node.status_after(10) == "healthy"
    assert len(node.proposals) == 1


@in_virtual_time
async def test_lost_report_of_health_is_repeated_without_another_wait_for_evidence():
    node = CheckedNode(MOSTLY_X)
    node.losses = 1

    node.give_up("x0")

    assert await node.status_after(55) == "suspected"
    assert await node.status_after(10) == "healthy"
