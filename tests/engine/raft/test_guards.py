"""
Guards S1, S4 and S5, tested as pure functions of a message and the log.

A log is written as its terms: `log(1, 1, 2)` has entries 1 and 2 of term 1 and entry 3 of term 2.
"""

import pytest

from pydrm.engine.disk.journal import Entry
from pydrm.engine.links.frames import Append, NextIndex
from pydrm.engine.raft.guards import (
    LogDiverged,
    acceptable,
    back_to_commit,
    drop_known_entries,
    limit_to_verified,
    of_this_term,
)


def entry(index: int, term: int) -> Entry:
    return (b"\x00%d in %d" % (index, term), index, term)


def log(*terms: int) -> list[Entry]:
    return [entry(index, term) for index, term in enumerate(terms, start=1)]


def append(previous: int, previous_term: int, *terms: int, commit_index: int = 1, term: int = 9) -> Append:
    """Return a message with entries of these terms after entry *previous*."""
    entries = tuple(entry(index, of) for index, of in enumerate(terms, start=previous + 1))
    return Append(term, commit_index, previous, previous_term, entries)


def answer(next_index: int, *, reset: bool = False, term: int = 9) -> NextIndex:
    return NextIndex(term, next_index, reset, not reset)


# --- S1: nothing is cut without a conflict ---------------------------------------------------------------------------


def test_heartbeat_at_the_log_end_is_unchanged():
    """There are no later entries for the core to truncate."""
    heartbeat = append(3, 2, commit_index=3)

    assert drop_known_entries(log(1, 1, 2), heartbeat, 1) == (heartbeat, None)


def test_heartbeat_within_the_log_truncates_nothing_and_confirms_only_its_index():
    """
    It is moved to the end of the log. The later entries may be another leader's, so neither the reply nor the commit
    index may cover them.
    """
    heartbeat = append(2, 1, commit_index=5)

    assert drop_known_entries(log(1, 1, 2, 2), heartbeat, 1) == (append(4, 2, commit_index=2), 2)


def test_new_entries_at_the_log_end_are_unchanged():
    """The usual case."""
    message = append(3, 2, 2, 2, commit_index=4)

    assert drop_known_entries(log(1, 1, 2), message, 1) == (message, None)


def test_entries_that_are_known_to_be_committed_before_they_arrive_are_no_conflict():
    message = append(3, 2, 2, 2, commit_index=5)

    assert drop_known_entries(log(1, 1, 2), message, 5) == (message, None)


def test_existing_entries_are_skipped():
    """A duplicate message only confirms the log up to its last entry."""
    message = append(1, 1, 1, 2, commit_index=3)

    assert drop_known_entries(log(1, 1, 2), message, 1) == (append(3, 2, commit_index=3), None)


def test_duplicate_does_not_truncate_later_entries():
    """The later entries were acknowledged and may be committed: defect S1 lost them."""
    message = append(1, 1, 1, 2, commit_index=5)

    assert drop_known_entries(log(1, 1, 2, 2, 2), message, 5) == (append(5, 2, commit_index=3), 3)


def test_partial_overlap_keeps_only_the_new_entries():
    """They are appended after the last known entry."""
    message = append(1, 1, 1, 2, 2, 3, commit_index=4)

    assert drop_known_entries(log(1, 1, 2), message, 1) == (append(3, 2, 2, 3, commit_index=4), None)


def test_conflict_truncates_from_the_first_differing_entry():
    """Earlier entries stay, although the message has them too."""
    message = append(1, 1, 1, 4, 4, commit_index=2)

    assert drop_known_entries(log(1, 1, 2, 2, 2), message, 2) == (append(2, 1, 4, 4, commit_index=2), None)


@pytest.mark.parametrize("message", [append(1, 1, 1, 4), append(3, 1)], ids=["in the entries", "before them"])
def test_a_conflict_with_a_committed_entry_raises(message: Append):
    """Either this log or the leader's is wrong. The node must stop rather than forget acknowledged entries."""
    with pytest.raises(LogDiverged, match="entry 3 differs from the leader's, and 3 are committed"):
        drop_known_entries(log(1, 1, 2, 2), message, 3)


def test_conflict_right_after_the_commit_index_is_truncated():
    """Such entries may be replaced."""
    message = append(2, 1, 4)

    assert drop_known_entries(log(1, 1, 2, 2), message, 2) == (message, None)


@pytest.mark.parametrize(
    "message",
    [
        append(5, 2, 2),  # a gap
        append(3, 1, 2),  # another previous term
        append(0, 0, 1),  # before the first entry
    ],
)
def test_mismatched_message_is_passed_to_the_core_unchanged(message: Append):
    """The core replies with a mismatch and changes nothing."""
    assert drop_known_entries(log(1, 1, 2), message, 2) == (message, None)


def test_compacted_log_is_read_by_index():
    """A log index is not a list position."""
    shortened = [entry(11, 1), entry(12, 1), entry(13, 2)]
    message = append(11, 1, 1, 2, 3, commit_index=12)

    assert drop_known_entries(shortened, message, 12) == (append(13, 2, 3, commit_index=12), None)
    assert drop_known_entries(shortened, append(11, 1, 1), 11) == (append(13, 2), 12)


def test_every_message_of_the_same_log_leaves_all_of_it_in_place():
    """Resending any part of the log, in any order, neither truncates nor duplicates entries."""
    terms = (1, 1, 2, 2, 4)
    for have in range(1, len(terms) + 1):
        mine = log(*terms[:have])
        for previous in range(1, have + 1):
            for last in range(previous, len(terms) + 1):
                message = append(previous, terms[previous - 1], *terms[previous:last])
                passed, proved = drop_known_entries(mine, message, have)
                assert mine[: passed.previous_index] == mine
                assert [*mine, *passed.entries] == log(*terms[: max(have, last)])
                assert (proved or max(have, last)) == last


@pytest.mark.parametrize(("next_index", "proved", "told"), [(6, None, 6), (6, 3, 4), (4, 3, 4), (2, 3, 2)])
def test_ack_covers_only_the_matched_entries(next_index: int, proved: int | None, told: int):
    """The core acknowledges all of its log; the leader counts that as its own entries."""
    assert limit_to_verified(answer(next_index), proved) == answer(told)


# --- S4: one reset is enough -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("asked", "commit_index", "last_index", "told"),
    [
        (100, 7, 99, 8),  # the core asks for what follows the end of a log that has diverged
        (3, 7, 99, 8),  # and steps back one by one
        (100, 7, 5, 6),  # a commit index that was heard of before its entries
    ],
)
def test_mismatched_follower_requests_all_entries_after_its_commit_index(
    asked: int, commit_index: int, last_index: int, told: int
):
    """Up to there the logs are equal for certain, so it can use the next message."""
    assert back_to_commit(answer(asked, reset=True), commit_index, last_index) == answer(told, reset=True)


def test_acknowledged_index_never_decreases():
    """It states which entries are there."""
    assert back_to_commit(answer(100), 7, 99) == answer(100)


# --- S5: an answer is to one leader ----------------------------------------------------------------------------------


@pytest.mark.parametrize(("term", "accepted"), [(3, False), (4, True), (5, False)])
def test_only_replies_of_the_current_term_are_accepted(term: int, accepted: bool):
    """Entries acknowledged to an earlier leader may have been truncated since."""
    assert of_this_term(answer(10, term=term), 4) is accepted


# --- what may be in an entry -----------------------------------------------------------------------------------------


def test_only_plain_commands_and_no_ops_are_acceptable():
    """PySyncObj would unpickle and act on changes of members and versions."""
    assert [kind for kind in range(256) if acceptable(bytes([kind]) + b"...")] == [0, 1]
    assert not acceptable(b"")
