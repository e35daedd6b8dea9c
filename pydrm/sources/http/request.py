"""
`HttpRequest`: the fields of an http source that say how to fetch the list; `next_url` finds the next page. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from urllib.parse import urldefrag, urljoin, urlsplit, urlunsplit

import attrs

from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.reader import (
    TOKEN,
    FieldReader,
    InvalidField,
    Values,
    anything,
    checked_url,
    number,
    plain_headers,
    text,
    whole_number,
)
from pydrm.handlers.net.urls import linked_url, server_of, with_parameters
from pydrm.sources.entries import member_path
from pydrm.sources.http.secret import names_secret


class NoNextPage(Exception):
    """A response names a next page that must not or cannot be fetched."""


@attrs.frozen
class HttpRequest:
    """
    Attributes:
        url, headers, body: With references to secrets. A body that is not a string is sent as JSON.
        list: The path to the list in a response: names of members, one inside the other.
        next: The path to the url or cursor of the next page; empty: the header `Link` has it (RFC 8288).
        cursor: The query parameter that the value at `next` is sent in; "": the value is a url.
        pages_max, bytes_max: Limits for a whole list. A longer list is not used.
        timeout_s: The timeout of each page.
    """

    url: str
    method: str
    headers: Mapping[str, str]
    body: Json
    list: Sequence[str]
    next: Sequence[str]
    cursor: str
    pages_max: int
    bytes_max: int
    timeout_s: float

    @classmethod
    def read(cls, read: FieldReader) -> HttpRequest:
        """
        Read the fields that say how to fetch the list.

        Raises:
            InvalidResource: A field cannot be used; it is named.
        """
        request = cls(
            url=read.field("url", _url),
            method=read.field("method", text("GET")).upper(),
            headers=read.field("headers", plain_headers),
            body=read.field("body", anything),
            list=read.field("list", member_path("data")),
            next=read.field("next", member_path("")),
            cursor=read.field("cursor", text("")),
            pages_max=read.field("max_pages", whole_number(100, 1, 100_000)),
            bytes_max=read.field("max_bytes", whole_number(16 * 1024 * 1024, 1, 1024**3)),
            timeout_s=read.field("timeout", number(10.0, 0.01, 300.0)),
        )
        if not TOKEN.fullmatch(request.method):
            raise read.wrong("method", f"cannot be one: {request.method!r}")
        if request.cursor and not request.next:
            raise read.wrong("next", "is missing: it says where the cursor is")
        return request

    @property
    def conditional(self) -> bool:
        """Whether requests may be conditional (RFC 9110, section 13.1)."""
        return self.method == "GET"


def next_url(request: HttpRequest, first: str, current: str, link: str, content: object) -> str | None:
    """
    Return the url of the next page; None after the last.

    Args:
        first: The url of the first page.
        current: The url of the page that was fetched last.
        link: The next page according to the header Link, or "".
        content: The content of the page that was fetched last.

    Raises:
        NoNextPage: The next page is on another server, which must not get the headers of this source; or its url is
            malformed.
    """
    named: object = link
    if request.next:
        named = content
        for name in request.next:
            named = named.get(name) if isinstance(named, Mapping) else None
    if named in (None, "", False):
        return None
    if isinstance(named, bool) or not isinstance(named, (str, int)):
        raise NoNextPage(f"the next page is named by {named!r}")
    if request.cursor:
        return with_parameters(first, {request.cursor: str(named)})
    try:
        url = linked_url(current, str(named))
        elsewhere = server_of(url) != server_of(first)
    except ValueError:
        raise NoNextPage("the next page's url cannot be read") from None
    if elsewhere:
        raise NoNextPage(f"the next page is on another server, at {without_query(url)}")
    return _same_user(url, first)


def without_query(url: str) -> str:
    """Return *url* for messages, without the user, password and query, which may be secrets."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        host = f"[{host}]" if ":" in host else host
        return urlunsplit((parts.scheme, host + (f":{parts.port}" if parts.port else ""), parts.path, "", ""))
    except ValueError:
        return "a url that cannot be read"


def _same_user(url: str, first: str) -> str:
    """Return *url* with the user and password of *first*, unless it has some. Both are on the same server."""
    parts, user = urlsplit(url), urlsplit(first).netloc.rpartition("@")[0]
    return url if "@" in parts.netloc or not user else urlunsplit(parts._replace(netloc=f"{user}@{parts.netloc}"))


def _url(value: Json, values: Values) -> str:
    address = text()(value, values)
    # A secret is known on the holder only, and may be the whole url.
    if names_secret(address):
        if not address.isprintable() or " " in address:
            raise InvalidField(f"must not contain spaces or control characters: {address!r}")
    else:
        checked_url(address, ("http", "https"), shown=address)
    return address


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
