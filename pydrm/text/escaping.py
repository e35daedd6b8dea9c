"""
Detection and escaping of characters that are invisible, break a line or control a terminal.

The character list is fixed, so results are the same on every Python version. `str.isprintable` depends on the Unicode
version, and also rejects joiners (as used in Persian), wide spaces and emoji sequences.
"""

import re

# Control characters such as ESC, line separators, surrogates, and the format characters (category Cf of Unicode 16)
# that are invisible or reverse the text direction. Joiners and flag tags are allowed.
_INVISIBLE = re.compile(
    "[\x00-\x1f\x7f-\x9f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb"
    "\ud800-\udfff\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0001]"
)

# The lookbehind keeps the search linear: without it, each space of a long run would start another scan of the run.
_LINE_BREAK = re.compile(r"(?<!\s)\s*[\r\n\x0b\x0c\x85\u2028\u2029]\s*")

SHOWN_CHARACTERS_MAX = 10_000


def invisible_in(text: str) -> str:
    """Return the first invisible or line-breaking character in *text*, or "" if there is none."""
    found = _INVISIBLE.search(text)
    return found[0] if found else ""


def shortened(text: str, most: int = SHOWN_CHARACTERS_MAX) -> str:
    """Return *text*, or about *most* characters from its start and end if it is longer. Redact secrets first."""
    # The margin leaves a shortened text unchanged.
    if len(text) <= most + 50:
        return text
    half = most // 2
    return f"{text[:half]} [{len(text) - 2 * half} characters omitted] {text[-half:]}"


def one_line(text: str) -> str:
    """Return *text* with line breaks replaced by spaces and other invisible characters escaped."""
    if text.isprintable():
        return text
    line = _LINE_BREAK.sub(" ", text).replace("\t", " ")
    return _INVISIBLE.sub(lambda found: found[0].encode("unicode_escape").decode(), line)
