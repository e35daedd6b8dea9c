"""
`next_link`: finds the next page in the header Link (RFC 8288). Pure.
"""

from __future__ import annotations

import re
from urllib.parse import urldefrag, urljoin

_RELATIONS = re.compile(r"[^\s,]+")

_SEPARATORS = re.compile(r"[\s,]*")
_TARGET = re.compile(r"<([^>]*)>\s*")
# A value is a token or in quotes. Single quotes, and spaces and commas in a value without quotes, are not allowed, but
# some servers send them. There a comma ends the link only before the "<" of another one.
_PARAMETER = re.compile(
    r""";\s*(?:([^\s=;,"]+)\s*(?:=\s*("(?:[^"\\]|\\.)*"|'[^']*'(?=\s*(?:[;,]|$))|(?:[^;,"]|,(?!\s*(?:<|$)))*))?)?\s*"""
)


def next_link(header: str, page: str) -> str:
    """
    Return the reference to the page after *page*, whose response has this *header*; "" if it names none.

    Raises:
        ValueError: *header* is malformed, so it may name one.
    """
    following, at = "", _end(_SEPARATORS.match(header))
    while at < len(header):
        target = _TARGET.match(header, at)
        if target is None:
            raise ValueError(f"the header Link cannot be read from {header[at : at + 40]!r} on")
        at, values = target.end(), dict[str, str]()
        while parameter := _PARAMETER.match(header, at):
            at = parameter.end()
            if parameter[1]:
                # Names have no case, and of equal ones the first counts (sections 2.2 and 3.3).
                values.setdefault(parameter[1].lower(), _unquoted(parameter[2] or ""))
        if at < len(header) and header[at] != ",":
            raise ValueError(f"the header Link cannot be read from {header[at : at + 40]!r} on")
        at = _end(_SEPARATORS.match(header, at))
        # One link may have several relations, which have no case either. With an anchor it may be another page's link.
        about = urldefrag(urljoin(page, values.get("anchor", "")))[0]
        if "next" in _RELATIONS.findall(values.get("rel", "").lower()) and about == urldefrag(page)[0]:
            following = following or target[1].strip()
    return following


def _end(found: re.Match[str] | None) -> int:
    assert found is not None, "the pattern matches an empty text"
    return found.end()


def _unquoted(value: str) -> str:
    if value[:1] == '"':
        return re.sub(r"\\(.)", r"\1", value[1:-1])
    return value[1:-1] if value[:1] == "'" and value[-1:] == "'" and len(value) > 1 else value.strip()
