"""Form, Join, Renew, Expire, Drain and Resign: accepted, rejected and repeated."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import Drain, Expire, Resign
from pydrm.core.commands.request import RequestId
from pydrm.core.commands.settings import Form
from pydrm.core.machine import Outcome
from pydrm.core.state.changes import LeaseEnded, NodeChanged, SessionEnded
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.nodes import Node, NodeState, Role
from pydrm.core.state.records.settings import Settings
from pydrm.core.state.responses import Done, Reason
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, join, rejected, renew

FORM = Form("orders", VOTERS, LEASE_TTL_MS)


# --- Form ------------------------------------------------------------------------------------------------------------


def test_a_cluster_is_formed_once_with_its_voters_and_settings():
    """Forming binds the voters to their replica ids and fixes the lease's time to live."""
    new = Cluster()

    response = new.do(FORM)

    assert response == Done()
    assert new.state.settings == Settings("orders", VOTERS, LEASE_TTL_MS)


def test_forming_with_the_same_values_is_idempotent():
    """Every voter may propose it; the first one counts and the others agree."""
    formed = cluster("a")
    before = formed.digest

    outcome = formed.apply(FORM)

    assert outcome == Outcome(Done(), ())
    assert formed.digest == before


@pytest.mark.parametrize(
    "other",
    [
        replace(FORM, cluster_id="others"),
        replace(FORM, voters=VOTERS[:2]),
        replace(FORM, lease_ttl_ms=5000),
    ],
    ids=["another-id", "other-voters", "another-ttl"],
)
def test_a_formed_cluster_cannot_be_formed_differently(other: Form):
    """An empty voter that comes back cannot make a second cluster out of the first."""
    formed = cluster("a")
    before = formed.digest

    assert rejected(formed.apply(other)) is Reason.ALREADY_FORMED
    assert formed.digest == before


@pytest.mark.parametrize(
    "bad",
    [replace(FORM, voters=()), replace(FORM, lease_ttl_ms=0), replace(FORM, lease_ttl_ms=-1)],
    ids=["no-voters", "no-ttl", "negative-ttl"],
)
def test_a_cluster_without_voters_or_a_lease_is_not_formed(bad: Form):
    """A bad command is refused before anything is written."""
    new = Cluster()

    assert rejected(new.apply(bad)) is Reason.INVALID
    assert new.state.settings is None


# --- Join ------------------------------------------------------------------------------------------------------------


def test_a_join_assigns_the_next_incarnation_and_begins_a_lease_with_renewal_0():
    """The cluster, not the node, numbers incarnations."""
    machine = cluster("a")

    outcome = machine.apply(join("b", nonce="n", directory="disk"))

    node = Node("b", 2, "n", NodeState.ALIVE, 0, LEASE_TTL_MS, "disk", "b.example:7000")
    assert outcome == Outcome(Done(number=2), (NodeChanged(node),))
    assert machine.state.nodes["b"] == node


def test_join_is_rejected_before_the_cluster_is_formed():
    """There are no settings to agree on yet."""
    assert rejected(Cluster().apply(join("a"))) is Reason.NOT_FORMED


def test_non_voting_node_joins_normally():
    """It may be a worker or a voter without a vote yet. Admission is the transport's job."""
    machine = cluster("a")

    for role in Role:
        joined = replace(join(f"new-{role.value}"), role=role)
        assert rejected(machine.apply(joined)) is None

    assert machine.state.nodes["new-worker"].role is Role.WORKER


def test_join_with_a_different_lease_ttl_is_rejected_with_both_values():
    """Both sides of a lease must use the same TTL."""
    outcome = cluster("a").apply(join("b", lease_ttl_ms=5000))

    assert rejected(outcome) is Reason.SETTINGS_DIFFER
    assert outcome.response.detail == "lease_ttl is 2.0 s in this cluster, not 5.0 s"


def test_a_join_that_is_repeated_gets_the_same_incarnation():
    """The nonce names the process; a Join that was lost and proposed again is the same one."""
    machine = cluster("a")
    machine.apply(join("b", nonce="n"))
    before = machine.digest

    outcome = machine.apply(join("b", nonce="n"))

    assert outcome == Outcome(Done(number=2), ())
    assert machine.digest == before


def test_a_join_that_arrives_again_after_its_lease_ended_is_stale():
    """A process that was expired must come back as a new one, under a new nonce."""
    machine = cluster("a")
    machine.apply(join("b", nonce="n"))
    machine.expire("b")

    assert rejected(machine.apply(join("b", nonce="n", replaces=2))) is Reason.STALE


@pytest.mark.parametrize("replaces", [0, 1, 3])
def test_join_based_on_an_outdated_incarnation_is_stale(replaces: int):
    """
    Two processes start at once under one name. The second to be applied names an incarnation that is no longer the
    newest.
    """
    machine = cluster("a", "b")
    machine.expire("b")

    assert rejected(machine.apply(join("b", replaces=replaces))) is Reason.STALE


def test_the_first_join_of_a_name_replaces_nothing():
    """0 means that there was no incarnation before. Any other number is out of date."""
    assert rejected(cluster("a").apply(join("b", replaces=1))) is Reason.STALE


@pytest.mark.parametrize("directory", ["", "disk-elsewhere"])
def test_process_with_another_data_dir_waits_for_the_lease_to_end(directory: str):
    """The former process may be alive behind a partition; only its lease's end proves otherwise."""
    machine = cluster("a", "b", resources=["r1", "r2"])

    outcome = machine.apply(join("a", nonce="new", replaces=1, directory=directory))

    assert rejected(outcome) is Reason.LEASE_RUNNING
    assert machine.held() == {"r1": "a", "r2": "b"}


def test_no_takeover_when_neither_process_has_a_data_dir():
    """Two empty names are not the same directory: nothing proves that the former process is gone."""
    machine = cluster("a")
    machine.join("b")

    assert rejected(machine.apply(join("b", nonce="new", replaces=2, directory=""))) is Reason.LEASE_RUNNING


def test_a_process_on_the_same_locked_directory_takes_over_at_once_under_new_tokens():
    """The lock proves that the former process is gone, so nothing has to wait for its lease."""
    machine = cluster("a", "b", resources=["r1", "r2", "r3", "r4"])
    former = {name: machine.token(name) for name in ("r1", "r3")}
    counter = machine.state.next_number

    outcome = machine.restart("a")

    assert outcome.response == Done(number=3)
    assert machine.held() == {"r1": "a", "r2": "b", "r3": "a", "r4": "b"}
    assert {machine.claim(name).incarnation for name in former} == {3}
    assert all(machine.token(name) >= counter > token for name, token in former.items())


def test_a_takeover_ends_the_former_lease_before_the_new_one_begins():
    """A reader of the changes sees the old incarnation die first."""
    machine = cluster("a", "b", resources=["r1", "r2"])

    changes = machine.restart("a").changes

    left, session, joined = changes[:3]
    assert left == LeaseEnded(replace(left.node, name="a", incarnation=1, state=NodeState.LEFT))
    assert session == SessionEnded("a", 1)
    assert joined == NodeChanged(machine.state.nodes["a"])


def test_incarnations_are_never_used_twice_by_any_node():
    """All nodes share one counter, which never decreases."""
    machine = cluster("a", "b")

    seen = []
    for name in ("b", "a", "b"):
        machine.expire(name)
        machine.join(name)
        seen.append(machine.incarnation(name))

    assert seen == [3, 4, 5]


# --- Renew -----------------------------------------------------------------------------------------------------------


def test_renewal_is_stored_with_its_own_ttl():
    """Both sides use the TTL of that renewal, so the renewal carries it."""
    machine = cluster("a", resources=["r1"])
    node = machine.state.nodes["a"]

    outcome = machine.apply(renew("a", count=4, ttl_ms=3000))

    renewed = replace(node, count=4, ttl_ms=3000)
    assert outcome == Outcome(Done(), (NodeChanged(renewed),))
    assert machine.state.nodes["a"] == renewed


@pytest.mark.parametrize("count", [0, 1, 4, 5])
def test_a_renewal_with_an_older_count_or_the_same_is_stale_and_changes_nothing(count: int):
    """A Renew that was delayed in a queue cannot replace a newer one, nor count twice."""
    machine = cluster("a")
    machine.apply(renew("a", count=5))
    before = machine.digest

    assert rejected(machine.apply(renew("a", count=count))) is Reason.STALE
    assert machine.digest == before


def test_a_renewal_under_an_old_incarnation_is_refused_and_changes_nothing():
    """A process that was replaced cannot extend the lease of its successor."""
    machine = cluster("a", "b", "c", resources=["r1"])
    machine.restart("a")
    before = machine.digest

    assert rejected(machine.apply(renew("a", incarnation=1))) is Reason.SUPERSEDED
    assert machine.digest == before


def test_an_expired_lease_cannot_be_renewed():
    """Expiry is final: its resources have been reassigned."""
    machine = cluster("a", "b", resources=["r1"])
    machine.expire("a")
    before = machine.digest

    assert rejected(machine.apply(renew("a", count=9))) is Reason.EXPIRED
    assert machine.digest == before


def test_a_node_that_never_joined_cannot_renew():
    """The rejection is the one that makes a process stop."""
    assert rejected(cluster("a").apply(renew("b", incarnation=0))) is Reason.SUPERSEDED


def test_a_draining_node_still_renews_its_lease():
    """It holds its resources until they are handed over, and stays draining."""
    machine = cluster("a", "b", resources=["r1"])
    machine.drain("a")

    assert machine.renew("a").response == Done()
    assert machine.state.nodes["a"].state is NodeState.DRAINING


# --- Expire ----------------------------------------------------------------------------------------------------------


def test_expiry_ends_the_lease_and_reassigns_resources_in_one_step():
    """No resource has to wait for another command to get a holder."""
    machine = cluster("a", "b", "c", resources=["r1", "r2", "r3", "r4", "r5", "r6"])
    machine.renew("a")
    counter = machine.state.next_number

    response = machine.do(Expire("a", 1, 1))

    assert response == Done()
    assert machine.state.nodes["a"].state is NodeState.LEFT
    assert machine.held() == {"r1": "b", "r2": "b", "r3": "c", "r4": "c", "r5": "b", "r6": "c"}
    assert min(machine.token("r1"), machine.token("r4")) >= counter


@pytest.mark.parametrize("count", [0, 1, 3])
def test_expiry_of_an_outdated_renewal_is_stale(count: int):
    """Compare-and-set: log order decides whether the renewal came first, without consulting a clock."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.apply(renew("a", count=2))
    before = machine.digest

    assert rejected(machine.apply(Expire("a", 1, count))) is Reason.STALE
    assert machine.digest == before


def test_a_second_expiry_of_the_same_lease_is_refused():
    """Several voters may propose it; one of them does it."""
    machine = cluster("a", "b", resources=["r1"])
    machine.expire("a")
    before = machine.digest

    assert rejected(machine.apply(Expire("a", 1, 0))) is Reason.EXPIRED
    assert machine.digest == before


def test_an_expiry_of_a_former_incarnation_does_not_touch_its_successor():
    """A late Expire names an incarnation that is over anyway."""
    machine = cluster("a", "b", resources=["r1"])
    machine.restart("a")
    before = machine.digest

    assert rejected(machine.apply(Expire("a", 1, 0))) is Reason.SUPERSEDED
    assert machine.digest == before


def test_resources_wait_for_the_next_join_after_the_last_node_expires():
    machine = cluster("a", resources=["r1", "r2"])
    machine.expire("a")
    assert {machine.phase("r1"), machine.phase("r2")} == {Phase.WAITING}

    machine.join("b")

    assert machine.held() == {"r1": "b", "r2": "b"}


# --- Drain -----------------------------------------------------------------------------------------------------------


def test_draining_node_releases_everything_and_gets_no_new_resources():
    """It keeps each resource until it reports that it is closed."""
    machine = cluster("a", "b", resources=["r1", "r2", "r3", "r4"])

    response = machine.drain("a").response
    machine.apply(add("r5", "r6", "r7"))

    assert response == Done()
    assert (machine.phase("r1"), machine.phase("r3")) == (Phase.RELEASING, Phase.RELEASING)
    assert {name: machine.holder(name) for name in ("r1", "r3", "r5", "r6", "r7")} == {
        "r1": "a",
        "r3": "a",
        "r5": "b",
        "r6": "b",
        "r7": "b",
    }


def test_drain_is_idempotent():
    """A second SIGTERM is not a second handover."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.drain("a")
    before = machine.digest

    assert machine.drain("a") == Outcome(Done(), ())
    assert machine.digest == before


def test_drain_requires_the_current_live_incarnation():
    """A late Drain does not drain the process that came after."""
    machine = cluster("a", "b", resources=["r1", "r2"])
    machine.restart("a")
    machine.expire("b")

    assert rejected(machine.apply(Drain("a", 1))) is Reason.SUPERSEDED
    assert rejected(machine.apply(Drain("b", 2))) is Reason.EXPIRED
    assert rejected(machine.apply(Drain("c", 0))) is Reason.SUPERSEDED


# --- Resign ----------------------------------------------------------------------------------------------------------


def test_a_node_that_resigns_ends_its_own_lease_at_once():
    """A graceful stop needs no expiry. Remaining resources are reassigned in the same step."""
    machine = cluster("a", "b", resources=["r1", "r2"])

    response = machine.resign("a").response

    assert response == Done()
    assert machine.state.nodes["a"].state is NodeState.LEFT
    assert machine.held() == {"r1": "b", "r2": "b"}


def test_resigning_twice_is_refused_and_changes_nothing():
    """The incarnation is already dead."""
    machine = cluster("a", "b", resources=["r1"])
    machine.resign("a")
    before = machine.digest

    assert rejected(machine.resign("a")) is Reason.EXPIRED
    assert machine.digest == before


def test_a_former_process_cannot_resign_its_successors_lease():
    """A Resign that was delayed names an incarnation that is over."""
    machine = cluster("a", "b", resources=["r1"])
    machine.restart("a")

    assert rejected(machine.apply(Resign("a", 1))) is Reason.SUPERSEDED


def test_a_resign_leaves_no_session_behind():
    """Cached results of a dead incarnation are useless."""
    machine = cluster("a", "b")
    machine.do(add("r1"), RequestId("a", 1, sequence=1, floor=1))

    outcome = machine.apply(Resign("a", 1), RequestId("a", 1, sequence=2, floor=1))

    assert outcome.response == Done()
    assert machine.state.sessions.clients() == []
    assert len(machine.state.sessions.responses) == 0
