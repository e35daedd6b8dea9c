"""
`shown` and `message_of`: make texts of people, errors and third parties fit for the log and for the screen.

All such texts pass here. A text may be a whole page of HTML. It may contain half a character that cannot be encoded, as
names of files do that are not UTF-8 (PEP 383). And an error may fail to give its text at all.
"""

from __future__ import annotations

from pydrm.core.state.records.definitions import REASON_CHARACTERS_MAX
from pydrm.text.escaping import one_line


def shown(text: str) -> str:
    """Return the beginning of *text* on one line, at most `REASON_CHARACTERS_MAX` characters, all of them harmless."""
    return one_line(encodable(text[:REASON_CHARACTERS_MAX]))[:REASON_CHARACTERS_MAX]


def encodable(text: str) -> str:
    """Return *text* with a question mark for each character that UTF-8 does not have."""
    return text if text.isascii() else text.encode("utf-8", "replace").decode()


def message_of(error: BaseException) -> str:
    """Return the text of *error* on one line, uncut; "" if it has none. Never raises."""
    try:
        return one_line(encodable(str(error)))
    except Exception as failure:  # noqa: BLE001 (the border to code that is not ours: its `__str__` may do anything)
        return f"(its text cannot be read: {type(failure).__name__})"
