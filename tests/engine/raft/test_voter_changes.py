"""Which voter changes a leader appends, and what a follower does between a change's commit and its effect."""

import pytest

from pydrm.engine.disk.entries import NO_OP, REGULAR
from pydrm.engine.links.frames import Append, PreVote, PreVoteResponse, RequestVote, Vote
from pydrm.engine.raft.voter_changes import LAG_ENTRIES_MAX
from tests.engine.raft.schedules import last_index, led_by_a, recipients, tick, time_out
from tests.engine.raft_world import World, voter_change

pytestmark = pytest.mark.pure

CHANGE = REGULAR + voter_change("w", goes=False)


def send_to_b(world: World, *commands: bytes, committed: int = 0) -> tuple[int, int]:
    """Pass *commands* to b, of which the first *committed* are committed. Return the last one's index and term."""
    b = world.members["b"]
    _, last, term = b.journal[-1]
    entries = tuple((command, index, term) for index, command in enumerate(commands, start=last + 1))
    b.receive("a", Append(term, last + committed, last, term, entries))
    return last + len(commands), term


# --- on the leader ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "goes"),
    [("a", False), ("c", False), ("w", True)],
    ids=["addition of the leader", "addition of a voter that is down", "removal of a node that is down"],
)
def test_repetition_of_an_applied_change_is_appended(name: str, goes: bool):
    """Rule 3: the second entry proves that the first was committed. It raises no quorum and removes no leader."""
    world = led_by_a("abcw", voters="abc")
    world.crash("c")
    world.crash("w")
    for _ in range(LAG_ENTRIES_MAX + 1):
        world.submit("a")
    tick(world, "a")

    world.submit("a", voter_change(name, goes=goes))

    assert world.members["a"].running.pending_changes == 1


# --- on a follower ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("committed", "is_outdated"), [(1, False), (2, True)])
def test_voter_list_is_outdated_only_by_a_committed_change(committed: int, is_outdated: bool):
    world = led_by_a()

    send_to_b(world, NO_OP, CHANGE, committed=committed)

    assert world.members["b"].running.voters_are_outdated is is_outdated


@pytest.mark.parametrize(
    ("later_index", "later_term", "commits"),
    [(0, 0, True), (0, 1, False), (1, 0, False)],
    ids=["the same entry", "an entry of another term", "a missing entry"],
)
def test_pre_vote_commits_a_change_only_if_the_log_has_the_entry_that_it_names(
    later_index: int, later_term: int, commits: bool
):
    """Rule 5. Otherwise another leader may have replaced the change."""
    world = led_by_a()
    b = world.members["b"].running
    index, term = send_to_b(world, CHANGE)
    named = (index + later_index, term + later_term)

    b.receive("c", PreVote(term + 2, *named, committed=named))

    assert b.commit_index == (index if commits else index - 1)


def test_pre_vote_does_not_lower_the_commit_index_during_a_backlog():
    world = led_by_a()
    b = world.members["b"].running
    last, term = send_to_b(world, NO_OP + bytes(100_000), CHANGE, NO_OP, committed=3)
    b.tick()

    b.receive("c", PreVote(term + 1, last, term, committed=(last - 1, term)))

    assert b.voters_are_outdated
    assert b.commit_index == last == last_index(world, "b")


@pytest.mark.parametrize(("command", "campaigns"), [(NO_OP, True), (CHANGE, False)], ids=["other entry", "change"])
def test_only_a_committed_change_in_a_pre_vote_response_postpones_the_election(command: bytes, campaigns: bool):
    """Rule 2. The quorum of the pre-vote is that of the former list."""
    world = led_by_a()
    entry = send_to_b(world, command)
    b = time_out(world, "b")

    b.receive("c", PreVoteResponse(b.term + 1, granted=True, committed=entry))

    assert bool(recipients(b, RequestVote)) is campaigns


def test_candidate_that_learns_of_a_committed_change_does_not_win_under_the_former_list():
    """Two votes are a quorum of three voters, but not of four."""
    world = led_by_a()
    change = send_to_b(world, CHANGE)
    b = time_out(world, "b")
    b.receive("c", PreVoteResponse(b.term + 1, granted=True))
    assert recipients(b, RequestVote) != []

    b.receive("a", PreVote(b.term, *change, committed=change))
    b.receive("c", Vote(b.term))

    assert not b.is_leader
