"""
Decides whether to retry or drop a failed message that its server won't send again, if `on_error` was omitted.

An outage is waited out, because the next message would fail too. But while a bad message is retried, the queue fills,
pings go unanswered and a lost connection isn't replaced, so it would cost the later ones. The error tells them apart:

    the error                       the message is dropped
    blames the data                 at once
    reports an outage               after `RETRIES_S`; for a timeout or a limit, also as soon as the connection is lost
    is unknown                      after `RETRIES_S`, or as soon as the wait endangers later messages in any way

A timeout is no proof of an outage, because one message can time out for ever. So a feed that has lost its
connection, and misses everything while it waits, gives up one message to find out.

The next message then shows what an unknown error meant. If it works, that error blames the data from now on, or a
frequent one would keep the feed behind. If it fails too, there is an outage, and it gets the full time. An error that
was blamed counts as unknown again while it fails every message.

See decision 0018 for the simpler rules that lose more.
"""

from __future__ import annotations

from enum import Enum

import attrs

from pydrm.errors import ConfigurationError

# A longer outage costs each live feed one message per such period.
RETRIES_S = 120.0

# After so many messages in a row, a blamed error may be an outage. Even a frequent bug rarely causes such a run.
BLAMED_IN_A_ROW_MAX = 10

# Libraries define their own classes, so these are matched by name. Database drivers and ORMs follow PEP 249, except for
# asyncpg and pymongo, and redis-py has its own ConnectionError and TimeoutError. A missing name only costs a delay.
_OUTAGES = frozenset(
    {"Temporary", "Unavailable", "ConnectionError", "TimeoutError", "InterfaceError", "OperationalError"}
)
# One message can cause these too. psycopg has the last two for `statement_timeout`, and a value too large for an index.
_LIMITS = frozenset({"TimeoutError", "QueryCanceled", "ProgramLimitExceeded"})
_CONSTRAINTS = frozenset({"IntegrityError", "IntegrityConstraintViolationError", "DuplicateKeyError"})
_REJECTED_DATA = _CONSTRAINTS | {"DataError"}

# Another call would raise these again. `publish` raises ConfigurationError for its arguments, such as a large payload.
_BUGS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ConfigurationError,
    LookupError,
    NameError,
    TypeError,
    ValueError,
)

ErrorType = type[BaseException]


class Drop(Enum):
    """Why a message is dropped, as the log says it."""

    BAD_DATA = "the error blames its data"
    ONLY_SOME_FAIL = "other messages have worked despite that error"
    ENDANGERS_OTHERS = "a longer wait could lose later messages"
    TIMED_OUT = "it has been retried for two minutes"
    CLOSING = "its connection is being closed"
    LOST_SEND = "its connection is lost"


@attrs.frozen(kw_only=True)
class LiveFailure:
    """
    One failed call.

    Attributes:
        errors: The type of its error, or those in its group.
        blames_server: Whether the callback has named the third party as the origin. The message is then the server's
            complaint, and won't change.
        waited_s: How long the message has been retried.
        follows_success: Whether the callback has returned since its previous error.
        has_successor: Whether another message may be waiting behind it.
        endangers_others: Whether the queue fills up, or a close is waiting for it.
        is_disconnected: Whether the connection is lost.
        is_last_chance: Whether the connection is being closed, so that no retry would follow.
    """

    errors: frozenset[ErrorType]
    blames_server: bool = False
    waited_s: float = 0.0
    follows_success: bool = False
    has_successor: bool = True
    endangers_others: bool = False
    is_disconnected: bool = False
    is_last_chance: bool = False


@attrs.frozen
class History:
    """
    What the earlier failures of one hold have shown.

    Attributes:
        blamed: The unknown errors that only some messages cause.
        suspects: The unknown errors of the message that was just dropped. The next call decides about them.
        is_outage: Whether no call has worked since a message was dropped after a wait.
        blamed_in_a_row: How many messages were dropped for a blamed error since a call last worked.
    """

    blamed: frozenset[ErrorType] = frozenset()
    suspects: frozenset[ErrorType] = frozenset()
    is_outage: bool = False
    blamed_in_a_row: int = 0


def decide_drop(history: History, failure: LiveFailure) -> tuple[Drop | None, History]:
    """Return why the message of *failure* is dropped, or None to retry it, and the history for the next failure."""
    if failure.follows_success:
        history = History(blamed=history.blamed | history.suspects)
    else:
        history = attrs.evolve(history, suspects=frozenset())

    doubtful = {error for error in failure.errors if not _blames_data(error)}
    if failure.blames_server or not doubtful:
        return Drop.BAD_DATA, history
    if doubtful <= history.blamed and history.blamed_in_a_row < BLAMED_IN_A_ROW_MAX:
        return Drop.ONLY_SOME_FAIL, attrs.evolve(history, blamed_in_a_row=history.blamed_in_a_row + 1)

    unknown = frozenset(error for error in doubtful if not is_outage(error))
    # On a quiet feed, the next message proves nothing, because an outage may have ended before it arrives.
    suspects = unknown if failure.has_successor else frozenset()
    after_wait = attrs.evolve(history, suspects=suspects, is_outage=True)
    if failure.waited_s >= RETRIES_S:
        return Drop.TIMED_OUT, after_wait
    if unknown:
        is_urgent = failure.is_disconnected or failure.endangers_others
    else:
        is_urgent = failure.is_disconnected and any(_has_name(error, _LIMITS) for error in doubtful)
    if is_urgent and not history.is_outage:
        return Drop.ENDANGERS_OTHERS, after_wait
    if failure.is_last_chance:
        return Drop.CLOSING, history
    return None, history


def time_left_s(waited_s: float) -> float:
    """Return the longest delay for a message that has waited *waited_s*. Its last call comes after that."""
    return max(RETRIES_S - waited_s, 0.0)


def is_outage(error: ErrorType) -> bool:
    """Return whether *error* says that a service is down."""
    return _has_name(error, _OUTAGES)


def violates_constraint(error: ErrorType) -> bool:
    """Return whether *error* is what a database raises for a row that it already has."""
    return _has_name(error, _CONSTRAINTS)


def _blames_data(error: ErrorType) -> bool:
    if issubclass(error, OSError):
        return False  # an invalid certificate is a ValueError too
    return issubclass(error, _BUGS) or _has_name(error, _REJECTED_DATA)


def _has_name(error: ErrorType, names: frozenset[str]) -> bool:
    return any(base.__name__ in names for base in error.__mro__)
