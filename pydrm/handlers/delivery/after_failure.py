"""
`next_step`: decides what follows when a message callback has raised an exception. Pure.

    the feed                        Permanent    an error that blames the data    any other error
    can resume at the message       skip         retry in place                   retry in place
    is live                         skip         drop                             buffer; see `live_feeds`
    is live, on_error="retry"       skip         buffer, and never drop           buffer, and never drop

`Invocation` collects the facts, and `MessageCall` or `RetryBuffer` takes the step. Decision 0018 has the reasons.
"""

import enum

import attrs

from pydrm.agent.handles.work.replay import Replay
from pydrm.handlers.delivery.callbacks import OnError


class Next(enum.Enum):
    """
    Attributes:
        GIVE_UP: The callback has `on_error="skip"`, or is a poll's, which repeats its request.
        SPLIT: Call it again at once with the first half of its batch, to find the bad message.
        SKIP: The message counts as done, so the checkpoint passes it.
        REQUEST_AGAIN: The message cannot be skipped, so its poll fails.
        DROP_BAD: Drop the message, because a retry would fail in the same way.
        DROP_UNANSWERED: Drop the message, because its reply needs a connection that is lost.
        RECONNECT: Replace the lost connection, and so get the message again.
        END_RETRIES: The same, because the application has called `reconnect`.
        BUFFER: Keep it in the `RetryBuffer`. The feed reads on meanwhile.
        RETRY: Call it again after a delay. The feed waits meanwhile.
    """

    GIVE_UP = enum.auto()
    SPLIT = enum.auto()
    SKIP = enum.auto()
    REQUEST_AGAIN = enum.auto()
    DROP_BAD = enum.auto()
    DROP_UNANSWERED = enum.auto()
    RECONNECT = enum.auto()
    END_RETRIES = enum.auto()
    BUFFER = enum.auto()
    RETRY = enum.auto()


@attrs.frozen(kw_only=True)
class Facts:
    """
    What is known about one failed call.

    Attributes:
        on_error: The option of its callback.
        replay: The row of its feed.
        is_kept: Whether the server, not pydrm, keeps this very message and can send it again; see `Feed.keeps`.
        is_custom_kind: Whether the message comes from `Hold.deliverer`.
        is_batch: Whether the callback takes a list.
        is_alone: Whether the call had only one message.
        is_permanent: Whether it has raised `Permanent`.
        blames_data: Whether its error says that the message is bad, and `RetryBuffer` has no reason to doubt that.
        can_skip: False for a poll's `next_request`, whose result is needed.
        has_lost_send: Whether the error results from a send on a lost connection.
        can_reconnect: Whether the kind has a connection to replace.
        is_last: Whether the connection is lost and `reconnect` was called before this retry.
    """

    on_error: OnError | None = None
    replay: Replay = Replay.LIVE
    is_kept: bool = False
    is_custom_kind: bool = False
    is_batch: bool = False
    is_alone: bool = True
    is_permanent: bool = False
    blames_data: bool = False
    can_skip: bool = True
    has_lost_send: bool = False
    can_reconnect: bool = True
    is_last: bool = False


def next_step(facts: Facts) -> Next:
    if facts.on_error == "skip":
        return Next.GIVE_UP

    # No retry can send on a lost connection. On a live feed, a reconnect wouldn't bring the message back, and would
    # cost the queue. But a custom handler may need one to notice the loss, so it can choose that.
    is_sent_again = facts.is_kept or not facts.replay.loses
    prefers_restart = facts.is_custom_kind and facts.on_error == "retry"
    is_unanswered = facts.has_lost_send and not (is_sent_again or prefers_restart)

    # A position never passes a failed message unless the app says so, because a stall can be undone.
    is_bad = facts.blames_data and facts.on_error is None and not facts.is_kept

    if (facts.is_permanent or is_unanswered or is_bad) and not facts.is_alone:
        return Next.SPLIT
    if facts.is_permanent:
        return Next.SKIP if facts.can_skip else Next.REQUEST_AGAIN
    if is_unanswered:
        return Next.DROP_UNANSWERED
    if is_bad:
        return Next.DROP_BAD
    if facts.has_lost_send and facts.can_reconnect:
        return Next.RECONNECT
    if belongs_in_buffer(facts):
        return Next.BUFFER
    return Next.END_RETRIES if facts.is_last else Next.RETRY


def belongs_in_buffer(facts: Facts) -> bool:
    """Return whether a message waits in memory instead of in place. No fact about its failure matters."""
    if facts.on_error == "skip" or facts.is_kept:
        return False
    # The app has asked for no message to be given up. If there may be a position, a wait in place is safer for that.
    if facts.on_error == "retry":
        return facts.replay is Replay.LIVE
    # Behind a heartbeat, a batch may have messages with positions.
    return not (facts.is_batch and facts.replay.waits)
