"""Pre-vote: when it is granted, and how many grants are needed."""

import pytest

from pydrm.engine.links.frames import PreVote, PreVoteResponse
from pydrm.engine.raft.elections import PreVotes

LOYALTY_S = 0.24


def test_candidate_counts_toward_its_own_majority():
    votes = PreVotes(5, LOYALTY_S)
    votes.request(7, last_index=10, last_term=3)

    heard = [votes.record_response(peer, PreVoteResponse(7, granted=True)) for peer in "bcd"]

    assert heard == [False, True, True]


def test_duplicate_reply_counts_once():
    votes = PreVotes(5, LOYALTY_S)
    votes.request(7, last_index=10, last_term=3)

    assert [votes.record_response("b", PreVoteResponse(7, granted=True)) for _ in range(4)] == [False] * 4


def test_rejections_and_stale_replies_do_not_count():
    votes = PreVotes(3, LOYALTY_S)
    votes.request(6, last_index=10, last_term=3)
    votes.request(7, last_index=10, last_term=3)

    assert not votes.record_response("b", PreVoteResponse(6, granted=True))
    assert not votes.record_response("b", PreVoteResponse(7, granted=False))
    assert votes.record_response("b", PreVoteResponse(7, granted=True))


@pytest.mark.parametrize(
    ("asked", "granted"),
    [
        (PreVote(7, last_index=10, last_term=3), True),
        (PreVote(7, last_index=11, last_term=3), True),
        (PreVote(7, last_index=2, last_term=4), True),
        (PreVote(7, last_index=9, last_term=3), False),
        (PreVote(7, last_index=99, last_term=2), False),
    ],
)
def test_pre_vote_requires_an_up_to_date_log(asked: PreVote, granted: bool):
    """Raft, section 5.4.1: the later last term is the longer log, and of equal terms the larger index."""
    response = PreVotes(3, LOYALTY_S).respond(asked, now=100.0, leads=False, term=6, last_index=10, last_term=3)

    assert response == PreVoteResponse(7, granted, own_term=6)


@pytest.mark.parametrize(("seconds_since", "granted"), [(0.0, False), (0.23, False), (0.25, True)])
def test_pre_vote_is_denied_after_recent_leader_contact(seconds_since: float, granted: bool):
    votes = PreVotes(3, LOYALTY_S)
    votes.record_leader(100.0)

    response = votes.respond(
        PreVote(7, 10, 3), now=100.0 + seconds_since, leads=False, term=6, last_index=10, last_term=3
    )

    assert response.granted is granted


def test_leader_denies_pre_votes():
    response = PreVotes(3, LOYALTY_S).respond(
        PreVote(7, 10, 3), now=1.0, leads=True, term=6, last_index=10, last_term=3
    )

    assert response == PreVoteResponse(7, granted=False, own_term=6)
