"""
Sanitizes and truncates text from users, exceptions and third parties for the Raft log and for display.

All such text passes through this module. It may be a whole HTML page, or contain lone surrogates, as file names that
aren't UTF-8 do (PEP 383). Converting an exception to a string may also fail.
"""

from collections.abc import Callable

from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.text.escaping import one_line, shortened

# How many distinct errors are listed. The newest are kept.
_LISTED_MAX = 4

# How much of a truncated text its end may take. The rest is enough to recognize the cause.
_REMEDY_CHARACTERS_MAX = 120


def shown(text: str) -> str:
    """
    Return *text* as a single sanitized line of at most `REASON_CHARACTERS_MAX` characters.

    Errors have the form "cause; remedy". So a long one is cut in the middle, before its last clauses.
    """
    start = one_line(encodable(text[: REASON_CHARACTERS_MAX + 1]))
    if len(start) <= REASON_CHARACTERS_MAX and len(text) <= REASON_CHARACTERS_MAX:
        return start
    end = one_line(encodable(text[-_REMEDY_CHARACTERS_MAX:]))[-_REMEDY_CHARACTERS_MAX:]
    _, separator, remedy = end.partition("; ")
    kept = f"…{separator}{remedy}" if separator else ""
    return start[: REASON_CHARACTERS_MAX - len(kept)] + kept


def encodable(text: str) -> str:
    """Return *text* with a question mark in place of each character that can't be encoded as UTF-8."""
    return text if text.isascii() else text.encode("utf-8", "replace").decode()


def message_of(error: BaseException, redact: Callable[[str], str] = str) -> str:
    """Return the message of *error* on one line, shortened if it is huge, or "" if it has none. Never raises."""
    try:
        return one_line(encodable(shortened(redact(str(error)))))
    except Exception as failure:  # noqa: BLE001 (a foreign `__str__` may raise anything)
        return f"(str() failed: {type(failure).__name__})"


class Errors:
    """
    Summarizes consecutive failures in one line for the history.

    `str()` returns at most `REASON_CHARACTERS_MAX` characters, such as "3 failures: connection refused, HTTP 503".
    """

    __slots__ = ("_texts", "count")

    def __init__(self) -> None:
        self.count = 0
        self._texts: tuple[str, ...] = ()

    def record(self, text: str) -> None:
        """Record a failure. *text* must be a single line."""
        self.count += 1
        if text not in self._texts:
            self._texts = (*self._texts, text)[-_LISTED_MAX:]

    def __str__(self) -> str:
        begin = f"{self.count} failure{'s' if self.count != 1 else ''}: "
        # Every message gets the same space, so that a long one doesn't hide the others.
        room = (REASON_CHARACTERS_MAX - len(begin)) // max(len(self._texts), 1) - len(", ")
        return begin + ", ".join(text if len(text) <= room else f"{text[: room - 1]}…" for text in self._texts)
