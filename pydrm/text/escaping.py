"""
Which text people see as one line, and `one_line`, which keeps other text from acting on a terminal.

The answers are the same on each version of Python, because the list of characters is fixed. Those of
`str.isprintable` depend on its Unicode tables, and it refuses letters that are joined, as in Persian, wide spaces, and
the parts of an emoji.
"""

from __future__ import annotations

import re

# Control characters, such as ESC; separators of lines; halves of characters; and the format characters (category Cf of
# Unicode 16) that hide in a text or reverse what follows. Those that join letters, or make flags, do show.
_INVISIBLE = re.compile(
    "[\x00-\x1f\x7f-\x9f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb"
    "\ud800-\udfff\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0001]"
)


def invisible_in(text: str) -> str:
    """Return the first character of *text* that does not show, or not on the same line; "" if there is none."""
    found = _INVISIBLE.search(text)
    return found[0] if found else ""


def one_line(text: str) -> str:
    """Return *text* on one line: with a space for each line break, and other characters that do not show escaped."""
    if text.isprintable():
        return text
    line = re.sub(r"\s*[\r\n\x0b\x0c\x85\u2028\u2029]\s*", " ", text).replace("\t", " ")
    return _INVISIBLE.sub(lambda found: found[0].encode("unicode_escape").decode(), line)
