"""`StaleDisks`: which Hellos show that a voter runs on an old copy of its data directory."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.request import Request
from pydrm.core.commands.settings import ConfirmLog, RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.state import State
from pydrm.engine.disk.entries import NO_OP, REGULAR
from pydrm.engine.disk.journal import Journal
from pydrm.engine.links.frames import Append, Frame, Hello, ReplicaStatus, RequestVote, SnapshotOffer
from pydrm.engine.membership.stale_disks import StaleDisks, lacks_committed
from tests.core.build import VOTERS, cluster, join


def a_confirmed(index: int) -> State:
    machine = cluster()
    for voter in VOTERS:
        machine.apply(replace(join(voter.name, nonce=voter.name), protocol=PROTOCOL))
    machine.do(RaiseProtocol(PROTOCOL))
    machine.do(ConfirmLog("a", "replica-a", "former process", index))
    return machine.state


def hello(state: State, node: str, **more: int | str) -> Hello:
    assert state.settings is not None
    fields = {"replica_id": f"replica-{node}", "nonce": "process", **more}
    return Hello(1, "c", node, "voter", cluster_id=state.settings.cluster_id, boot=2, address="", voters=(), **fields)


@pytest.mark.parametrize(
    ("log_end", "refused"),
    [(6, True), (7, False), (-1, False)],  # -1: a former version of pydrm, which does not say it
)
def test_voter_with_a_log_shorter_than_it_confirmed_is_rejected(log_end: int, refused: bool):
    state = a_confirmed(7)

    rejection_reason = StaleDisks(hello(state, "b"), state).rejection_reason(hello(state, "a", log_end=log_end))

    assert str(rejection_reason).startswith("a runs on an old copy of its data directory") is refused
    assert bool(rejection_reason) is refused


def test_confirmation_by_the_same_process_is_not_evidence_of_a_stale_disk():
    """Its confirmation may have overtaken its Hello."""
    state = a_confirmed(7)

    theirs = hello(state, "a", log_end=6, nonce="former process")

    assert StaleDisks(hello(state, "b"), state).rejection_reason(theirs) is None


def test_uncommitted_confirmation_after_a_no_op_counts():
    state, journal = a_confirmed(7), Journal()
    confirmation = ConfirmLog("a", "replica-a", "former process", 9)
    journal.add(NO_OP, 1, 0)
    journal.add(NO_OP, 2, 1)
    journal.add(REGULAR + encode_entry([encode_request(Request(confirmation))]), 3, 1)
    disks = StaleDisks(hello(state, "b"), state)

    disks.read(journal)

    assert "a had entry 9" in str(disks.rejection_reason(hello(state, "a", log_end=8)))


@pytest.mark.parametrize("voters", [1, 3])
def test_old_copy_is_to_be_emptied_only_if_other_voters_have_the_data(voters: int):
    state = a_confirmed(7)
    state.settings = replace(state.settings, voters=state.settings.voters[:voters])

    advice = str(StaleDisks(hello(state, "b"), state).rejection_reason(hello(state, "a", log_end=6)))

    assert ("move its directory aside" in advice, "--force-new-cluster" in advice) == (voters > 1, voters == 1)


def test_identical_replica_on_an_old_copy_needs_no_command():
    state = a_confirmed(7)

    disks = StaleDisks(hello(state, "b", voters_wanted=3), state)

    assert str(disks.rejection_reason(hello(state, "a", log_end=6))).endswith("has to start afresh")


# --- copies with an old voter list -----------------------------------------------------------------------------------

APPEND, OFFER, REQUEST = Append(5, 0, 1, 0, ()), SnapshotOffer(5, 99, 5, 10), RequestVote(5, 0, 0)


def is_refused(frame: Frame, voters: str, behind: int, *, term: int = 5) -> bool:
    """Return whether b refuses *frame* from a, whose list of *voters* is *behind* by that many revisions."""
    state = a_confirmed(7)
    state.settings = replace(state.settings, voters_revision=9)
    theirs = hello(state, "a", members=tuple((name, name) for name in voters), members_revision=9 - behind)
    return StaleDisks(hello(state, "b"), state).is_false_leader("a", frame, term, lambda _: theirs)


def test_leader_may_be_one_revision_behind_unless_it_is_the_only_voter():
    assert [is_refused(APPEND, "abc", behind) for behind in (-1, 0, 1, 2)] == [False, False, False, True]
    assert [is_refused(APPEND, "a", behind) for behind in (-1, 0, 1)] == [False, False, True]


def test_snapshot_from_a_leader_with_an_older_list_is_refused():
    assert [is_refused(OFFER, "abc", behind) for behind in (0, 1)] == [False, True]


def test_lagging_node_can_depose_a_leader_but_an_outdated_sole_voter_cannot():
    assert [is_refused(REQUEST, voters, 3) for voters in ("abc", "b", "a")] == [False, False, True]


def test_leader_of_an_earlier_term_reaches_raft_so_that_it_steps_down():
    assert not is_refused(APPEND, "a", 3, term=6)


@pytest.mark.parametrize(
    ("theirs", "pending", "lacks"),
    [
        ({"revision": 4, "applied": 12}, 0, False),
        ({"revision": 4, "applied": 13}, 0, True),
        ({"revision": 4, "applied": 12, "log_end": (9, 99)}, 0, False),  # uncommitted entries
        ({"revision": 3, "applied": 99}, 0, False),  # it may be an old copy itself
        ({"revision": 5, "applied": 12}, 1, False),
        ({"revision": 5, "applied": 12}, 0, True),
    ],
)
def test_lacks_committed(theirs: dict, pending: int, lacks: bool):
    raft = SimpleNamespace(applied=10, commit_index=10, backlog=2, pending_changes=pending)

    assert lacks_committed(raft, 4, ReplicaStatus("c", "b", "b", "voter", "", **theirs)) is lacks
