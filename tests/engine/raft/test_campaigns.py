"""When a voter starts an election: after its timeout and a pre-vote, or after the leader's process has exited."""

import pytest

from pydrm.engine.links.frames import Append, PreVote, PreVoteResponse, RequestVote, Vote
from tests.engine.raft.schedules import led_by_a, recipients, time_out
from tests.engine.raft_world import World

pytestmark = pytest.mark.pure


def pre_vote_of(world: World, name: str) -> PreVote:
    member = world.members[name]
    return PreVote(member.running.term + 1, *member.journal[-1][1:])


# --- after a timeout -------------------------------------------------------------------------------------------------


def test_only_voter_does_not_wait_for_an_election_timeout():
    world = World("a")

    world.start()

    assert world.members["a"].running.next_at < world.clock.seconds


@pytest.mark.parametrize(("name", "asked"), [("a", []), ("b", ["a", "c"])], ids=["leader", "follower"])
def test_only_a_follower_requests_pre_votes_and_only_from_the_other_voters(name: str, asked: list[str]):
    world = led_by_a("abcw", voters="abc")

    member = time_out(world, name)

    assert recipients(member, PreVote) == asked


@pytest.mark.parametrize(
    ("peer", "replaced", "campaigns"),
    [("c", "", True), ("w", "", False), ("c", "c", False)],
    ids=["voter", "non-voter", "another replica with a voter's name"],
)
def test_only_the_pre_vote_of_a_listed_replica_counts(peer: str, replaced: str, campaigns: bool):
    """An election that cannot be won would only depose the leader."""
    b = time_out(led_by_a("abcw", voters="abc"), "b")
    b.set_replaced_voters(set(replaced))

    b.receive(peer, PreVoteResponse(b.term + 1, granted=True))

    assert bool(recipients(b, RequestVote)) is campaigns


def test_election_uses_a_term_above_that_of_the_voter_that_granted_the_pre_vote():
    """That voter would grant no vote in an earlier term."""
    b = time_out(led_by_a(), "b")
    far_ahead = b.term + 10

    b.receive("c", PreVoteResponse(b.term + 1, granted=True, own_term=far_ahead))

    assert b.term == far_ahead + 1


def test_late_pre_vote_does_not_depose_the_leader_that_was_elected_meanwhile():
    world = led_by_a()
    b = time_out(world, "b")
    term = b.term + 1
    b.receive("c", Append(term, b.commit_index, *world.members["b"].journal[-1][1:], ()))

    b.receive("a", PreVoteResponse(term, granted=True))

    assert (b.leader, b.term) == ("c", term)


def test_late_pre_vote_does_not_carry_a_leader_into_a_term_that_it_has_not_won():
    """The candidate has timed out again before the deciding vote arrives. The later term may have its own leader."""
    world = led_by_a()
    b = time_out(world, "b")
    won = b.term + 1
    b.receive("c", PreVoteResponse(won, granted=True))
    time_out(world, "b")
    b.receive("c", Vote(won))

    b.receive("a", PreVoteResponse(won + 1, granted=True, own_term=won + 1))

    assert (b.is_leader, b.term) == (True, won)


# --- after the leader's exit -----------------------------------------------------------------------------------------


def test_voters_request_pre_votes_one_after_another_when_the_leader_exits():
    """They go by name, so that they don't split the votes."""
    world = led_by_a()
    b, c = world.members["b"].running, world.members["c"].running
    b.exited("a")
    c.exited("a")

    have_asked = []
    for wait_s in (0.002, 0.01):
        world.clock.seconds += wait_s
        b.tick()
        c.tick()
        have_asked.append([bool(recipients(voter, PreVote)) for voter in (b, c)])

    assert have_asked == [[True, False], [True, True]]


def test_repeated_report_of_the_leaders_exit_does_not_postpone_the_election():
    world = led_by_a()
    c = world.members["c"].running

    for _ in range(2):
        c.exited("a")
        world.clock.seconds += 0.007
    c.tick()

    assert recipients(c, PreVote) == ["a", "b"]


def test_exit_of_a_follower_starts_no_election():
    world = led_by_a()
    b = world.members["b"].running

    b.exited("c")
    world.clock.seconds += 0.05
    b.tick()

    assert recipients(b, PreVote) == []


@pytest.mark.parametrize(("has_exited", "campaigns"), [(True, False), (False, True)], ids=["exit", "timeout"])
def test_voter_yields_to_an_earlier_name_only_after_the_leaders_exit(has_exited: bool, campaigns: bool):
    """After an exit both ask at about the same time, and would split the votes."""
    world = led_by_a()
    if has_exited:
        world.members["c"].running.exited("a")
    c = time_out(world, "c")

    c.receive("b", pre_vote_of(world, "b"))
    c.receive("b", PreVoteResponse(c.term + 1, granted=True))

    assert bool(recipients(c, RequestVote)) is campaigns
