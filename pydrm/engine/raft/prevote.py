"""
`PreVotes`: asks the other voters whether this node would win, before it stands for election.

A node that was cut off or stopped for a while returns with an expired election timeout. If it stood at once, its higher
term would depose a healthy leader. So it asks first, without a new term, and stands only if a majority would vote for
it (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 9.6). A voter that has heard a leader within the
shortest election timeout refuses (section 4.2.3).
"""

from __future__ import annotations

from pydrm.engine.links.frames import PreVote, PreVoteAnswer


class PreVotes:
    """
    Sans I/O; *now* in seconds of one clock.

    Attributes:
        highest_term: The highest term of the voters that have agreed. Only an election in a later term can be won.
    """

    def __init__(self, voters: int, loyalty_s: float) -> None:
        """*loyalty_s*: for how long after a sign of life a leader must not be replaced."""
        self._voters = voters
        self.highest_term = 0
        self._loyalty_s = loyalty_s
        self._heard_leader_at = float("-inf")
        self._asked_for = -1
        self._granted: set[str] = set()

    def set_voters(self, voters: int) -> None:
        """Set the number of voters, this node included. Responses to earlier requests no longer count."""
        self._voters = voters
        self._asked_for = -1

    def note_leader(self, now: float) -> None:
        """Record a sign of life of the leader."""
        self._heard_leader_at = now

    def ask(self, term: int, last_index: int, last_term: int) -> PreVote:
        """Return a request for the other voters. Answers to earlier requests do not count any more."""
        self._asked_for = term
        self._granted.clear()
        return PreVote(term, last_index, last_term)

    def answered(self, peer: str, answer: PreVoteAnswer) -> bool:
        """Record an answer. Returns whether a majority, this node included, would vote for this node."""
        if answer.term != self._asked_for or not answer.granted:
            return False
        self._granted.add(peer)
        self.highest_term = max(self.highest_term, answer.own_term)
        return 2 * (1 + len(self._granted)) > self._voters

    def answer(
        self, question: PreVote, now: float, *, leads: bool, term: int, last_index: int, last_term: int
    ) -> PreVoteAnswer:
        """
        Return this node's answer to a peer that wants to stand. This node is in *term*, and its log ends with
        *last_index*.
        """
        content = leads or now - self._heard_leader_at < self._loyalty_s
        up_to_date = (question.last_term, question.last_index) >= (last_term, last_index)
        return PreVoteAnswer(question.term, granted=up_to_date and not content, own_term=term)
