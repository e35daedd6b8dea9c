"""
Reads text as people type it, and as editors, shells and other systems save it.
"""

from __future__ import annotations

import codecs
import re

_UTF_16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

_UNITS_S = {"": 1, "ms": 0.001, "s": 1, "sec": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}
_DURATION = re.compile(rf"([0-9]+(?:\.[0-9]+)?)\s*({'|'.join(_UNITS_S)})")

# Where the errors of parsers name a place.
_BYTE = re.compile(r" \(byte ([0-9]+)\)$")
_LINE = re.compile(r"\bline ([0-9]+)")

_QUOTED = re.compile(r'"(?:[^"\\]|\\.)*"')
_CURLY = re.compile("[\u2018\u2019\u201c\u201d\u201e]")


def as_utf8(data: bytes) -> bytes:
    """
    Return *data* in UTF-8 and without a byte order mark, which is no content (RFC 8259, section 8.1).

    Data with the mark of UTF-16, which PowerShell 5 writes, is encoded anew. Anything else is returned as it is.
    """
    if data.startswith(_UTF_16_MARKS):
        try:
            return data.decode("utf-16").encode()
        except UnicodeError:
            return data
    return data.removeprefix(codecs.BOM_UTF8)


def unquoted(value: str) -> str:
    """
    Return the *value* of a variable without white space around it and without the quotes of an env file.

    `docker run --env-file` keeps both the quotes and, in a file from Windows, the carriage return.
    """
    value = value.strip()
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "\"'" else value


def duration_s(text: str) -> float | None:
    """
    Return the seconds in *text*, a number or a number with a unit such as "10s", "500 ms" or "2h"; or None.

    A whole number of seconds is returned as an int.
    """
    match = _DURATION.fullmatch(text.strip().lower())
    if match is None:
        return None
    seconds = float(match[1]) * _UNITS_S[match[2]]
    return int(seconds) if seconds.is_integer() else seconds


def whole(value: object) -> object:
    """Return 10 for 10.0, as spreadsheets and some languages write whole numbers; anything else as it is."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


def parse_problem(error: Exception, data: bytes) -> str:
    """Say why *data* cannot be parsed: the *error* of its parser, the line, and a slip there that people hardly see."""
    if not data.strip():
        return "it is empty"
    message, is_json = str(error), False
    if at := _BYTE.search(message):
        # The decoder of JSON names no line.
        is_json = True
        number = data.count(b"\n", 0, int(at[1])) + 1
        message = f"{message[: at.start()]} (line {number})"
    elif named := _LINE.findall(message):
        number = int(named[-1])
    else:
        return message
    line = "".join(data.decode(errors="replace").splitlines()[number - 1 : number])
    oddity = typed_oddity(line, is_json=is_json)
    if "cannot start any token" in message and line.lstrip(" ").startswith("\t"):
        oddity = "it begins with a tab, and YAML wants spaces"
    return f"{message}: {oddity}" if oddity else message


def typed_oddity(line: str, *, is_json: bool) -> str:
    """Return what keeps parsers from reading *line*, if it is something that people hardly see; or ""."""
    bare = _QUOTED.sub("", line)
    if bare.lstrip().startswith("```"):
        return "the line is Markdown, not content"
    if is_json and bare.lstrip().startswith(("//", "/*", "#")):
        return "JSON has no comments"
    if _CURLY.search(bare):
        return 'it has curly quotes, as word processors make them; type " instead'
    if "\u00a0" in bare:
        return "it has a no-break space, as web pages do; type the space again"
    return ""
