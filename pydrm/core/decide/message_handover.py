"""
Decisions about the waiting messages that the Raft log carries to a live feed's next holder. Since protocol 11.

    Rule 1.  Only the holder hands messages over or takes them. It hands them over before its release, so the next
             holder finds all of them when it starts.
    Rule 2.  The next holder calls no message until it has taken these, which deletes them. Otherwise a third holder
             could call them again, and overwrite newer values.
    Rule 3.  They belong to one revision, because the next may be another customer's account. A pause ends them too,
             because operators use it as an emergency stop. So does `overlap`, whose next holder doesn't wait.
    Rule 4.  They expire. A stopped cluster learns the time only from its next renewals, so a holder that takes them
             also states its own.
    Rule 5.  A recovery drops them, because the lost part of the log may have taken them.
    Rule 6.  A full table rejects new messages, and no resource may fill it alone.

`Draft` applies rule 3 to the messages in the table. Each `MessagesDropped` adds a row to the history.
"""

from pydrm.core.commands.handles import HandOverMessages, TakeMessages
from pydrm.core.decide.decision import Decision, rejected
from pydrm.core.state.changes import Cause, Change, ChunkAdded, MessagesDropped, MessagesTaken
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.message_chunks import MessageChunk
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State

EXPIRY_MS = 600_000

TABLE_BYTES_MAX = 64 * 2**20
RESOURCE_BYTES_MAX = 16 * 2**20

_NOT_HELD = Rejected(Reason.STALE, "the resource is not held under this token")


def decide_hand_over_messages(state: State, command: HandOverMessages) -> Decision:
    if (rejection := handover_rejection(state, command.resource, command.token)) is not None:
        return Decision(rejection)
    if any(messages.count < 1 for messages in command.chunks):
        return rejected(Reason.INVALID, "a chunk has no messages")

    earlier = state.message_chunks.of(command.resource)
    added = sum(messages.size for messages in command.chunks)
    if added + sum(chunk.messages.size for chunk in earlier) > RESOURCE_BYTES_MAX:
        return rejected(Reason.FULL, "they exceed the limit for one resource")
    if added + state.message_chunks.size > TABLE_BYTES_MAX:
        return rejected(Reason.FULL, "too many messages of other resources wait for a holder")

    holder = state.holder_of(command.resource)
    assert holder is not None
    chunks = (
        MessageChunk(command.resource, number, holder.node, holder.token, command.at_ms, messages)
        for number, messages in enumerate(command.chunks, state.next_number)
    )
    return Decision(Done(), tuple(map(ChunkAdded, chunks)))


def decide_take_messages(state: State, command: TakeMessages) -> Decision:
    """`Done.removed` is the number of messages that the holder may now call."""
    if not _is_holder(state, command.resource, command.token):
        return Decision(_NOT_HELD)
    if state.settings is not None and state.settings.recovering:
        return rejected(Reason.STALE, "the cluster is recovering")
    chunks = state.message_chunks.of(command.resource)
    if not chunks:
        return Decision(Done())

    count = state.message_chunks.count_of(command.resource)
    if is_expired(chunks[0], command.at_ms):
        return Decision(Done(), (MessagesDropped(command.resource, count, Cause.EXPIRED),))
    return Decision(Done(removed=count), (MessagesTaken(command.resource),))


def handover_rejection(state: State, resource: str, token: int) -> Rejected | None:
    """Return why the messages that were received under *token* may not reach another holder, or None. Thread-safe."""
    record, assignment = state.records.get(resource), state.assignments.get((resource, 0))
    if record is None or assignment is None or assignment.phase is Phase.REMOVING:
        return Rejected(Reason.STALE, "the resource is removed")
    if assignment.holder is None or assignment.holder.token != token:
        return _NOT_HELD
    if assignment.holder.revision != record.revision:
        return Rejected(Reason.STALE, "the resource has a new definition")
    if record.suspension is not None:
        return Rejected(Reason.STALE, "the resource is paused or quarantined")
    if record.definition.overlap:
        return Rejected(Reason.STALE, "the resource has overlap")
    return None


def is_expired(chunk: MessageChunk, now_ms: int) -> bool:
    """Return whether a holder whose clock reads *now_ms* must not call *chunk*. One from the future has any age."""
    return abs(now_ms - chunk.at_ms) >= EXPIRY_MS


def expire_messages(state: State, limit: int) -> list[Change]:
    """Drop the messages that no holder has taken in time (rule 4). Runs after each renewal."""
    expired_ms = state.wall_ms - EXPIRY_MS
    return [
        MessagesDropped(resource, state.message_chunks.count_of(resource), Cause.EXPIRED)
        for resource, chunks in sorted(state.message_chunks.groups.items())
        if next(iter(chunks.values())).at_ms <= expired_ms
    ]


def drop_after_recovery(state: State) -> list[Change]:
    """Drop all messages, because a holder of the lost cluster may have called them (rule 5)."""
    table = state.message_chunks
    return [MessagesDropped(resource, table.count_of(resource), Cause.NO_QUORUM) for resource in sorted(table.groups)]


def _is_holder(state: State, resource: str, token: int) -> bool:
    holder = state.holder_of(resource)
    return holder is not None and holder.token == token
