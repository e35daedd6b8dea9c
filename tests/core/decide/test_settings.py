"""AddVoter, RemoveVoter, ConfirmLog and RaiseProtocol: accepted, rejected and repeated."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.request import Command, RequestId
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.commands.settings import (
    AddVoter,
    ChangeSettings,
    ConfirmLog,
    Form,
    RaiseProtocol,
    RecordFirstLists,
    RemoveVoter,
)
from pydrm.core.decide.protocol import PROTOCOL, upgrade_target
from pydrm.core.decide.settings import decide_change_settings
from pydrm.core.machine import Outcome
from pydrm.core.state.changes import SettingsChanged, VotersChanged
from pydrm.core.state.records.nodes import Role
from pydrm.core.state.records.settings import Settings, Voter
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, join, numbered, rejected, through_bytes
from tests.core.timed_cluster import timed_cluster

ADD = AddVoter("g", "replica-g", "g.example:7000", revision=1)
REMOVE = RemoveVoter("f", "replica-f", revision=1)


def settings(machine: Cluster) -> Settings:
    assert machine.state.settings is not None
    return machine.state.settings


# --- AddVoter and RemoveVoter ----------------------------------------------------------------------------------------


def test_a_voter_is_added_and_the_revision_grows():
    """The voter is stored with its advertised address."""
    machine = cluster("a")
    expected = replace(
        settings(machine), voters=(*VOTERS, Voter("g", "replica-g", "g.example:7000")), voters_revision=2
    )

    outcome = machine.apply(ADD)

    assert outcome == Outcome(Done(number=2), (VotersChanged(expected),))
    assert settings(machine) == expected
    assert isinstance(machine.do(join("g")), Done)


@pytest.mark.parametrize("event", ["drain", "resign", "expire", "restart"])
def test_stopping_spare_is_not_promoted(event: str):
    machine = cluster("a", "g")
    promotion = replace(ADD, incarnation=machine.incarnation("g"))

    getattr(machine, event)("g")

    assert machine.do(promotion) == Rejected(Reason.STALE, "g is stopping or has lost its lease")


def test_a_voter_is_removed_and_the_revision_grows():
    """It keeps its lease and its resources, and loses only its vote."""
    machine = cluster("a", "f", resources=["r1", "r2"])

    outcome = machine.apply(REMOVE)

    assert outcome.response == Done(number=2)
    assert settings(machine).voters == VOTERS[:-1]
    assert machine.held() == {"r1": "a", "r2": "f"}
    assert isinstance(machine.renew("f").response, Done)
    machine.expire("f")


def test_a_voter_that_lost_its_directory_is_removed_and_added_again():
    """It has the same name and a new replica id, so the replica that may have forgotten a vote is excluded."""
    machine = cluster("a")

    machine.apply(REMOVE)
    machine.apply(AddVoter("f", "replica-f2", "f.example:7000", revision=2))

    assert settings(machine).voter("f") == Voter("f", "replica-f2", "f.example:7000")
    assert settings(machine).voters_revision == 3


def test_voters_are_kept_by_name():
    """States with the same voters are equal regardless of the order of changes."""
    one, other = cluster("a"), cluster("a")

    one.apply(replace(ADD, name="b2"))
    one.apply(replace(REMOVE, revision=2))
    other.apply(REMOVE)
    other.apply(replace(ADD, name="b2", revision=2))

    assert [voter.name for voter in settings(one).voters] == ["a", "b", "b2", "c", "d", "e"]
    assert one.digest == other.digest


@pytest.mark.parametrize("command", [ADD, REMOVE])
def test_a_change_of_voters_that_arrives_twice_takes_effect_once(command: Command):
    """Without a request id, the revision detects the duplicate."""
    machine = cluster("a")
    machine.apply(command)
    before = machine.digest

    again = machine.apply(command)

    assert rejected(again) is Reason.STALE
    assert again.response.detail.startswith("the voters are a, b, c, d, e")
    assert again.response.detail.endswith(", at revision 2")
    assert machine.digest == before


def test_repeated_voter_change_with_a_request_id_gets_the_same_result():
    """So the caller learns that it took effect."""
    machine = cluster("a")
    id = RequestId("a", 1, sequence=1, floor=1)

    assert machine.do(ADD, id) == machine.do(ADD, id) == Done(number=2)


@pytest.mark.parametrize("revision", [0, 2])
def test_one_of_two_concurrent_voter_changes_is_stale(revision: int):
    """Each names the revision that it has seen."""
    machine = cluster("a")

    assert rejected(machine.apply(replace(ADD, revision=revision))) is Reason.STALE
    assert rejected(machine.apply(replace(REMOVE, revision=revision))) is Reason.STALE


@pytest.mark.parametrize(
    ("command", "reason", "words"),
    [
        (replace(ADD, name="a"), Reason.INVALID, "a is a voter already, as replica replica-a"),
        (replace(ADD, replica_id="replica-a"), Reason.INVALID, "replica replica-a is a voter already, as a"),
        (replace(ADD, name=""), Reason.INVALID, 'no node can be called ""'),
        (replace(ADD, name="a b"), Reason.INVALID, 'no node can be called "a b"'),
        (replace(ADD, name="ä"), Reason.INVALID, "no node can be called"),
        (replace(ADD, name="g" * 65), Reason.INVALID, "no node can be called"),
        (replace(ADD, name="g\n"), Reason.INVALID, "no node can be called"),
        (replace(ADD, replica_id="../x"), Reason.INVALID, 'no replica can have the id "../x"'),
        (replace(ADD, address=""), Reason.INVALID, 'the address of g must be host:port, not ""'),
        (replace(ADD, address="g.example"), Reason.INVALID, "must be host:port"),
        (replace(ADD, address="g example:1"), Reason.INVALID, "must be host:port"),
        (replace(REMOVE, name="z"), Reason.NOT_FOUND, "z is not a voter; the voters are a, b, c, d, e, f"),
        (replace(REMOVE, replica_id="x"), Reason.NOT_FOUND, "f is replica replica-f, not x"),
    ],
)
def test_invalid_voter_change_is_rejected(command: Command, reason: Reason, words: str):
    """The rejection lists the current voters."""
    machine = cluster("a")
    before = machine.digest

    outcome = machine.apply(command)

    assert rejected(outcome) is reason
    assert words in outcome.response.detail
    assert machine.digest == before


def test_the_last_voter_cannot_be_removed():
    """Without a voter the cluster could never commit again."""
    machine = cluster("a")
    for revision, voter in enumerate(VOTERS[1:], start=1):
        machine.apply(RemoveVoter(voter.name, voter.replica_id, revision))

    outcome = machine.apply(RemoveVoter("a", "replica-a", revision=6))

    assert rejected(outcome) is Reason.INVALID
    assert outcome.response.detail == "a is the last voter"


@pytest.mark.parametrize("command", [ADD, REMOVE, RaiseProtocol(2)])
def test_an_unformed_cluster_has_no_settings_to_change(command: Command):
    """Only forming it binds the first voters."""
    assert rejected(Cluster().apply(command)) is Reason.NOT_FORMED


# --- ConfirmLog ------------------------------------------------------------------------------------------------------


def test_voter_confirms_its_log_position():
    """The list of voters is the same, so its revision stays."""
    machine = all_joined(PROTOCOL)
    machine.do(RaiseProtocol(PROTOCOL))
    confirmation = ConfirmLog("a", "replica-a", "process", 7)

    response = machine.do(confirmation)
    again = machine.apply(confirmation)

    assert response == Done()
    assert settings(machine).voter("a") == replace(VOTERS[0], confirmed=7, process="process")
    assert settings(machine).voters_revision == 1
    assert rejected(again) is Reason.STALE


def test_removing_a_voter_clears_its_confirmed_position():
    """The next replica of that name begins with an empty log."""
    machine = all_joined(PROTOCOL)
    machine.do(RaiseProtocol(PROTOCOL))
    machine.do(ConfirmLog("f", "replica-f", "process", 7))

    machine.apply(REMOVE)
    machine.apply(AddVoter("f", "replica-f2", "f.example:7000", revision=2))

    assert settings(machine).voter("f") == Voter("f", "replica-f2", "f.example:7000")
    assert rejected(machine.apply(ConfirmLog("f", "replica-f", "process", 8))) is Reason.NOT_FOUND


# --- RaiseProtocol ---------------------------------------------------------------------------------------------------


def joined(**protocols: int) -> Cluster:
    machine = cluster()
    for name, protocol in protocols.items():
        machine.apply(replace(join(name, nonce=name), protocol=protocol))
    return machine


def all_joined(protocol: int, **others: int) -> Cluster:
    """Join every voter at *protocol*, except *others*."""
    return joined(**{voter.name: protocol for voter in VOTERS} | others)


def test_the_protocol_is_raised_once_all_can_apply_it():
    """The raise is permanent."""
    machine = all_joined(2, b=3)
    expected = replace(settings(machine), protocol=2)

    outcome = machine.apply(RaiseProtocol(2))

    assert outcome == Outcome(Done(), (SettingsChanged(expected),))
    assert settings(machine) == expected


def test_the_protocol_is_raised_by_more_than_one_at_once_if_all_nodes_can():
    """An upgrade that skips a version need not go through each protocol between."""
    assert isinstance(all_joined(5, b=4).do(RaiseProtocol(4)), Done)


@pytest.mark.parametrize("to", [0, 1, 2])
def test_the_protocol_is_never_lowered_and_a_repeated_raise_is_stale(to: int):
    """The log keeps newer commands."""
    machine = all_joined(2)
    machine.apply(RaiseProtocol(2))

    outcome = machine.apply(RaiseProtocol(to))

    assert rejected(outcome) is Reason.STALE
    assert outcome.response.detail == "protocol 2 is in force already"


def test_protocol_raise_is_rejected_and_lists_outdated_nodes():
    """This covers live nodes of either role, and voters that are down, because they vote when they return."""
    machine = all_joined(2, b=1, c=1)
    machine.expire("c")
    machine.apply(replace(join("w1"), role=Role.WORKER))
    machine.apply(replace(join("w2"), role=Role.WORKER))
    machine.expire("w2")

    outcome = machine.apply(RaiseProtocol(2))

    assert rejected(outcome) is Reason.UNSUPPORTED
    assert outcome.response.detail == (
        "b speaks protocol 1, c speaks protocol 1, w1 speaks protocol 1: install a newer pydrm there and start it first"
    )


def test_protocol_raise_is_rejected_with_a_remedy_if_a_voter_never_joined():
    """That voter follows the log already, and its version is unknown."""
    machine = joined(**dict.fromkeys("abcd", 2))

    outcome = machine.apply(RaiseProtocol(2))

    assert rejected(outcome) is Reason.UNSUPPORTED
    assert outcome.response.detail == (
        "e has a vote and never joined: start it, or pydrm nodes remove e; "
        "f has a vote and never joined: start it, or pydrm nodes remove f"
    )
    for name in "ef":
        machine.apply(replace(join(name), protocol=2))
    assert machine.do(RaiseProtocol(2)) == Done()


def test_outdated_and_never_joined_voters_are_listed_separately():
    """One is to be upgraded, the other to be started or removed."""
    machine = joined(**dict.fromkeys("abcd", 2), e=1)

    assert machine.do(RaiseProtocol(2)) == Rejected(
        Reason.UNSUPPORTED,
        "e speaks protocol 1: install a newer pydrm there and start it first; "
        "f has a vote and never joined: start it, or pydrm nodes remove f",
    )


@pytest.mark.parametrize("f", [{}, {"f": 1}])
def test_a_voter_that_was_removed_need_not_be_waited_for(f: dict[str, int]):
    """Removal is the remedy for a voter that never returns or never joined."""
    machine = joined(**dict.fromkeys("abcde", 2), **f)
    if f:
        machine.expire("f")
    machine.apply(REMOVE)

    assert isinstance(machine.do(RaiseProtocol(2)), Done)


def test_a_voter_that_is_down_counts_with_the_version_that_it_joined_with():
    """It need not run for a raise. It comes back with the same version or a newer one."""
    machine = all_joined(2)
    machine.expire("f")

    assert isinstance(machine.do(RaiseProtocol(2)), Done)


def test_outdated_node_cannot_join_and_is_given_a_remedy():
    """It would meet an entry that it cannot read."""
    machine = all_joined(2)
    machine.expire("b")
    machine.apply(RaiseProtocol(2))

    outcome = machine.apply(join("b"))

    assert rejected(outcome) is Reason.TOO_OLD
    assert outcome.response.detail == "b speaks protocol 1 and the cluster 2; install a newer pydrm on b"


# --- when it is raised -----------------------------------------------------------------------------------------------


@pytest.fixture
def _two(monkeypatch: pytest.MonkeyPatch) -> None:
    """As if this version could apply protocol 2."""
    monkeypatch.setattr("pydrm.core.decide.protocol.PROTOCOL", 2)


@pytest.mark.usefixtures("_two")
def test_protocol_can_be_raised_when_all_voters_and_live_nodes_support_it():
    """Up to the one that this version knows, even if other nodes are newer."""
    machine = all_joined(2, c=3)

    assert upgrade_target(machine.state) == 2
    machine.apply(RaiseProtocol(2))
    assert upgrade_target(machine.state) is None


@pytest.mark.usefixtures("_two")
def test_the_protocol_cannot_be_raised_while_a_voter_is_behind_or_never_joined():
    """A voter that is down comes back with its vote. The version of one that never joined is unknown."""
    behind = all_joined(2, f=1)
    behind.expire("f")

    assert upgrade_target(behind.state) is None
    assert upgrade_target(joined(**dict.fromkeys("abcde", 2)).state) is None
    assert upgrade_target(State()) is None


@pytest.mark.usefixtures("_two")
def test_outdated_worker_blocks_the_raise_while_alive():
    """A worker that is down has no vote and no resources. It is rejected when it tries to rejoin."""
    machine = all_joined(2)
    machine.apply(replace(join("w1"), role=Role.WORKER))

    assert upgrade_target(machine.state) is None
    machine.expire("w1")
    assert upgrade_target(machine.state) == 2


def test_protocol_is_never_raised_beyond_own_support():
    """Even if all other nodes are newer."""
    assert upgrade_target(all_joined(PROTOCOL + 1).state) == PROTOCOL


def test_settings_survive_a_snapshot():
    """Includes voters and their addresses."""
    machine = all_joined(2)
    machine.apply(RaiseProtocol(2))
    machine.apply(ADD)

    restored = through_bytes(machine.state)

    assert restored.settings == settings(machine)
    assert restored.nodes["a"].protocol == 2


# --- workers ---------------------------------------------------------------------------------------------------------


def test_non_voting_node_joins_and_holds_resources():
    """It has a lease, and no vote."""
    machine = cluster("a")

    machine.apply(replace(join("w1"), role=Role.WORKER))
    machine.apply(add(*numbered(4)))

    assert machine.state.nodes["w1"].role is Role.WORKER
    assert machine.counts() == [2, 2]


def test_a_voter_cannot_join_as_a_worker():
    """Its configuration contradicts the cluster's."""
    outcome = cluster("a").apply(replace(join("b"), role=Role.WORKER))

    assert rejected(outcome) is Reason.INVALID
    assert outcome.response.detail == "b is a voter of orders and cannot be a worker"


def test_worker_name_must_be_a_valid_node_name():
    """A voter's name was checked when it became one."""
    assert rejected(cluster("a").apply(replace(join("no name"), role=Role.WORKER))) is Reason.INVALID


# --- ChangeSettings --------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("_two")
def test_lease_ttl_is_changed_within_the_limits_of_the_configuration():
    """Running leases keep their TTL until they are renewed."""
    machine = all_joined(2)
    machine.apply(RaiseProtocol(2))

    responses = [machine.do(ChangeSettings(lease_ttl_ms=ttl_ms)) for ttl_ms in (5000, 499, 600_001, 0)]

    assert [isinstance(response, Done) for response in responses] == [True, False, False, True]
    assert settings(machine).lease_ttl_ms == 5000
    assert machine.state.lease_ttls_s() == (LEASE_TTL_MS / 1000, 5.0)


@pytest.mark.parametrize("twin", [replace(VOTERS[1], name="a"), replace(VOTERS[1], replica_id="replica-a")])
def test_cluster_is_not_formed_with_duplicate_voters(twin: Voter):
    assert rejected(Cluster().apply(Form("orders", (VOTERS[0], twin), LEASE_TTL_MS))) is Reason.INVALID


def test_settings_cannot_be_changed_before_the_cluster_is_formed():
    assert decide_change_settings(State(), ChangeSettings(lease_ttl_ms=5000)).response == Rejected(Reason.NOT_FORMED)


# --- RecordFirstLists ------------------------------------------------------------------------------------------------


def test_first_list_is_awaited_until_it_has_loaded_once():
    machine = timed_cluster(3, protocol=7)
    machine.do(add("existing"))

    machine.do(RecordFirstLists(("one", "two", "existing"), loaded=False))
    assert machine.state.awaited_lists == ["one", "two"]
    machine.do(RecordFirstLists(("one", "unknown"), loaded=True))
    machine.do(RecordFirstLists(("one", "two"), loaded=False))

    assert (machine.state.first_lists, machine.state.awaited_lists) == ({"one": True, "two": False}, ["two"])
    assert through_bytes(machine.state).digest == machine.state.digest


def test_upgraded_cluster_awaits_no_list():
    machine, command = timed_cluster(3, protocol=6), RecordFirstLists(("one",), loaded=False)
    assert machine.do(command).reason is Reason.UNSUPPORTED

    assert [machine.do(RaiseProtocol(7)), machine.do(command)] == [Done()] * 2
    assert machine.state.first_lists is None


@pytest.mark.parametrize("is_emptied", [False, True])
def test_cluster_of_an_early_release_is_not_new(is_emptied):
    machine = timed_cluster(3, protocol=3)
    machine.do(add("used"))
    if is_emptied:
        machine.do(RemoveResources(("used",)))
        machine.restart("a")
        machine.settle()
        assert not machine.state.records

    assert machine.do(RaiseProtocol(7)) == Done()
    assert machine.state.first_lists is None


@pytest.mark.parametrize("before", ["a restart", "a removed resource"])
def test_empty_cluster_that_only_this_release_has_used_is_new(before):
    """Otherwise its events would not wait for the first lists."""
    machine = timed_cluster(3, protocol=1)
    if before == "a restart":
        machine.restart("a")
    else:
        machine.do(add("used"))
        machine.do(RemoveResources(("used",)))
        machine.settle()

    assert machine.do(RaiseProtocol(7)) == Done()
    assert machine.state.first_lists == {}


def test_first_lists_are_part_of_the_digest():
    machine = timed_cluster(3, protocol=7)
    digests = {machine.digest}

    for loaded in (False, True):
        machine.do(RecordFirstLists(("one",), loaded=loaded))
        digests.add(machine.digest)

    assert len(digests) == 3
