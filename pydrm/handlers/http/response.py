"""
`HttpResponse` and the errors of requests over HTTP, for modules that must not load aiohttp; see `http_client`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import attrs
from websockets.datastructures import Headers

_STATUS = re.compile(r"HTTP/1\.[01] ([2-5][0-9][0-9])\b")


@attrs.frozen
class HttpResponse:
    """
    Attributes:
        headers: By name, in any case.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes


def read_head(head: bytes) -> HttpResponse | None:
    """Return the response that begins with the lines *head*, without its body; None if they have no status."""
    first, *lines = head.decode("latin-1").splitlines() or [""]
    status = _STATUS.match(first)
    if status is None:
        return None
    fields = (line.partition(":") for line in lines)
    # Of equal names the first counts.
    headers = {name.strip().lower(): value.strip() for name, colon, value in reversed([*fields]) if colon}
    return HttpResponse(int(status[1]), Headers(headers), b"")


def all_lines(headers: Mapping[str, str], name: str) -> str:
    """Return the header *name* with all its lines, which are one list (RFC 9110, section 5.3); "" if there is none."""
    # `headers[name]` of a received response is the first line only.
    getall = getattr(headers, "getall", None)
    return ", ".join(getall(name, ())) if getall is not None else headers.get(name, "")


class RequestFailed(Exception):
    """
    There was no whole response. The message says why, without the url, which may hold a secret.

    Attributes:
        sent: Whether some of the request may have left this node.
        by_proxy: The answer of a proxy that did not connect to the server; None if there is none.
    """

    def __init__(self, message: str, *, sent: bool, by_proxy: HttpResponse | None = None) -> None:
        super().__init__(message)
        self.sent = sent
        self.by_proxy = by_proxy


class BodyTooLong(Exception):
    """The body is longer than it may be. The connection was cut."""
