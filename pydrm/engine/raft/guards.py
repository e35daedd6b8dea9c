"""
Guards that correct PySyncObj's messages before the core or a peer sees them.

Unguarded, PySyncObj 0.3.17 loses acknowledged commands. Its defects are numbered below. Each guard in this module is a
pure function of a message and the log; `raft` applies them to all incoming and outgoing messages:

    S1  A follower truncates its log at every append_entries, not only where terms conflict, and acknowledges more than
        the message proved (Raft, section 5.3: "delete the existing entry and all that follow it" only "if an existing
        entry conflicts").  `drop_known_entries`, `limit_to_verified`.
    S2  The chunks of a snapshot move the commit index over entries that were not verified.  `raft.Raft.record_leader`:
        a snapshot chunk commits nothing.
    S3  At boot the whole journal is cleared unless it begins with the dump's last two entries. `journal.Journal.align`:
        the log is aligned with the snapshot before the core exists.
    S4  A diverged follower with a long log never converges with the leader.  `back_to_commit`.
    S5  next_node_idx carries no term, so a stale one is accepted.  The frame carries it; `of_this_term`.
    S6  Installing a snapshot throws away a longer log.  `raft.Raft.holds`: a log that has its last entry is kept.
    S7  Request ids restart at 0 in a new process, so a late response reaches another command's callback.  PySyncObj
        gets no callbacks: a request completes when it is applied, by its own id.
    S8  Members added by the log take effect too late.  PySyncObj does not manage the members: see `voter_changes`.

PySyncObj's own snapshots are never taken, sent or accepted: there is no frame for them.

Entries that the core would unpickle or interpret are rejected: `acceptable` allows only plain commands and no-ops.
"""

from typing import Protocol

from pydrm.engine.disk.entries import NO_OP, REGULAR, Entry
from pydrm.engine.links.frames import Append, NextIndex


class LogDiverged(Exception):
    """The leader's log contradicts an entry that is committed here. This node must stop."""

    def __init__(self, entry: int, committed: int) -> None:
        super().__init__(f"entry {entry} differs from the leader's, and {committed} are committed")


class Log(Protocol):
    """The part of the journal that the guards read. Never empty."""

    def __len__(self) -> int: ...
    def __getitem__(self, item: int) -> Entry: ...


def drop_known_entries(log: Log, message: Append, commit_index: int) -> tuple[Append, int | None]:
    """
    Drop the entries that the log already has, so that the core has nothing to truncate (S1).

    Returns the message to process, and the highest index that the response may acknowledge (None for no limit).

    Raises:
        LogDiverged: The message contradicts committed entries.
    """
    (_, first, _), (_, last, _) = log[0], log[len(log) - 1]
    previous = message.previous_index
    if not first <= previous <= last or _term_at(log, previous) != message.previous_term:
        if first <= previous <= min(last, commit_index):
            raise LogDiverged(previous, commit_index)  # without this, the leader would retry forever
        return message, None  # the core reports the mismatch
    known = 0
    for _, index, term in message.entries:
        if index > last or _term_at(log, index) != term:
            break
        known += 1
    proved = previous + known
    if known == len(message.entries):
        if proved == last:
            return _with_entries(message, log, proved, ()), None
        # The log continues beyond the entries that this message proves. Keep the rest, but do not acknowledge it.
        commit = min(message.commit_index, proved)
        return _with_entries(message, log, last, (), commit_index=commit), proved
    if proved < last and proved < commit_index:
        raise LogDiverged(proved + 1, commit_index)
    return _with_entries(message, log, proved, message.entries[known:]), None


def _term_at(log: Log, index: int) -> int:
    _, first, _ = log[0]
    _, _, term = log[index - first]
    return term


def _with_entries(
    message: Append, log: Log, previous: int, entries: tuple[Entry, ...], *, commit_index: int | None = None
) -> Append:
    """Return *message* with other entries, which begin after *previous*."""
    return Append(
        term=message.term,
        commit_index=message.commit_index if commit_index is None else commit_index,
        previous_index=previous,
        previous_term=_term_at(log, previous),
        entries=entries,
    )


def limit_to_verified(response: NextIndex, proved: int | None) -> NextIndex:
    """Limit the acknowledgement to *proved*, the last index that the Append verified (S1)."""
    if proved is None or response.next_index <= proved + 1:
        return response
    return NextIndex(response.term, proved + 1, response.reset, response.success)


def back_to_commit(response: NextIndex, commit_index: int, last_index: int) -> NextIndex:
    """Make a follower that requests a resend ask for the entries after its last committed one (S4)."""
    if not response.reset:
        return response
    return NextIndex(response.term, min(commit_index, last_index) + 1, reset=True, success=response.success)


def of_this_term(response: NextIndex, term: int) -> bool:
    """Return whether the response was sent to the leader of *term* rather than an earlier one (S5)."""
    return response.term == term


def acceptable(command: bytes) -> bool:
    """Return whether *command* is of a type that the core does not unpickle."""
    return command[:1] in (REGULAR, NO_OP)
