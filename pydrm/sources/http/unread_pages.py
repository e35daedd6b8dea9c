"""
`unread_pages_warning`: guesses whether a list has pages that its source doesn't read. Pure.

It is only a guess, and an app may want the first page alone, so the list is used either way.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from pydrm.sources.http.request import HttpRequest

_HAS_MORE = re.compile(r"(?i)(has_?)?more|has_?next(_?page)?")
_IS_LAST = re.compile(r"(?i)(is_?)?last(_?page)?|end_of_stream")
_NEXT = re.compile(r"(?i)(@?odata\.|__)?next(_?(page|records))?(_?(link|ur[il]|token|cursor))?")

# The objects that describe a page. Others may be large, or keyed by id.
_ABOUT_PAGE = re.compile(r"(?i)_?links|(response_)?meta(data)?|pag(es|ing|ination|e_?info)")
_DEPTH_MAX = 5


def unread_pages_warning(request: HttpRequest, content: object) -> str:
    """Return a warning if *content*, the only page that was read, seems to announce another; otherwise ""."""
    if request.pages_max == 1:
        return ""
    found = ""
    for path, value in _members(content, request.list):
        name = path[-1]
        # Some APIs send a cursor even with the last page, so a flag or the source's own `next` overrules it.
        is_last = (value is False and _HAS_MORE.fullmatch(name)) or (value is True and _IS_LAST.fullmatch(name))
        if is_last or path == request.next:
            return ""
        has_more = (value is True and _HAS_MORE.fullmatch(name)) or (value is False and _IS_LAST.fullmatch(name))
        if has_more or (_NEXT.fullmatch(name) and (any(value.values()) if isinstance(value, Mapping) else value)):
            found = found or ".".join(path)
    return found and (
        f"only the first page is used, but {found!r} announces more, whose resources are removed or never added; "
        "check `next`, or set max_pages=1 if that is intended"
    )


def _members(
    content: object, to_list: Sequence[str], path: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], object]]:
    """Yield the path and value of each member around the list."""
    if isinstance(content, Mapping) and len(path) < _DEPTH_MAX:
        for key, value in content.items():
            name = str(key)
            yield (*path, name), value
            if name in to_list or _ABOUT_PAGE.fullmatch(name):
                yield from _members(value, to_list, (*path, name))
