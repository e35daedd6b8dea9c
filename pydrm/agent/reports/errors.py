"""`Errors`: what went wrong in a row of failures, in one line for the history."""

from __future__ import annotations

from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX

# Of different errors, so many are told, the newest.
_TOLD = 4


class Errors:
    """`str` of it is such as "3 failures: connection refused, HTTP 503", at most `REASON_CHARACTERS_MAX` characters."""

    __slots__ = ("_count", "_texts")

    def __init__(self) -> None:
        self._count = 0
        self._texts: tuple[str, ...] = ()

    def note(self, text: str) -> None:
        """Note one more failure. *text* is one line."""
        self._count += 1
        if text not in self._texts:
            self._texts = (*self._texts, text)[-_TOLD:]

    def __str__(self) -> str:
        begin = f"{self._count} failure{'s' if self._count != 1 else ''}: "
        # Each text has the same room, so that a long one does not hide the others.
        room = (REASON_CHARACTERS_MAX - len(begin)) // max(len(self._texts), 1) - len(", ")
        return begin + ", ".join(text if len(text) <= room else f"{text[: room - 1]}…" for text in self._texts)
