"""
Follows HTTP redirects (RFC 9110, section 15.4) for the kinds that allow them.

    Rule 1.  Credentials never reach another origin, which is the scheme, host and port. Any header may be a credential,
             so only those in `_PUBLIC_HEADERS` are sent there, and to all later hops. A request with a body
             or a client certificate is not redirected there.
    Rule 2.  A redirect from https to http is not followed.
    Rule 3.  After 301, 302 and 303, a POST becomes a GET, as in browsers. 307 and 308 repeat the request.
    Rule 4.  Redirects are not remembered, even permanent ones. The definition says where the resource is.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar
from urllib.parse import urlsplit

import attrs

from pydrm.agent.handles.hold import Hold
from pydrm.handlers.fields.reader import InvalidField, checked_url
from pydrm.handlers.http.response import RequestFailed, ResponseHead
from pydrm.handlers.net.urls import as_sent, linked_url, server_of, without_query

REDIRECTS_MAX = 10

_STATUSES = (301, 302, 303, 307, 308)
_PUBLIC_HEADERS = frozenset(
    {
        "accept",
        "accept-encoding",
        "accept-language",
        "cache-control",
        "if-modified-since",
        "if-none-match",
        "last-event-id",
        "user-agent",
    }
)

R = TypeVar("R", bound=ResponseHead)


@attrs.frozen(repr=False)
class Request:
    """An HTTP request. Any part of it may contain a secret."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None = None


async def follow_redirects(
    hold: Hold, request: Request, send: Callable[[Request], Awaitable[R]], *, has_certificate: bool
) -> R:
    """
    Send *request* with *send*, follow redirects, and return the last response. Each hop uses the budget of *hold*.

    Raises:
        RequestFailed: A request failed, or a redirect cannot be followed.
        Fenced: The hold has ended.
    """
    response = await send(request)
    hops = 0
    while is_redirect(response):
        hops += 1
        if hops > REDIRECTS_MAX:
            raise RequestFailed(f"more than {REDIRECTS_MAX} redirects", sent=True)
        request = redirected(request, response, has_certificate=has_certificate)
        await hold.may_request()
        try:
            response = await send(request)
        except RequestFailed as error:
            # The first server did respond, so this must not count as a failure to reach it.
            raise RequestFailed(f"after a redirect: {error}", sent=True, by_proxy=error.by_proxy) from error
    return response


def is_redirect(response: ResponseHead) -> bool:
    return response.status in _STATUSES and "Location" in response.headers


def redirected(request: Request, response: ResponseHead, *, has_certificate: bool = False) -> Request:
    """Return the request that the redirect *response* asks for. Raises RequestFailed if the rules forbid it."""

    def not_followed(why: str) -> RequestFailed:
        target = target_of(request.url, response)
        return RequestFailed(
            f"HTTP status {response.status}, a redirect to {target}, which is not followed: {why}", sent=True
        )

    try:
        url = as_sent(linked_url(request.url, response.headers["Location"]))
        parts = checked_url(url, ("http", "https"), shown="")
        origin = server_of(as_sent(request.url))
    except (InvalidField, ValueError):
        raise not_followed("it is not a valid http:// or https:// URL") from None
    if "@" in parts.netloc:
        raise not_followed("it contains a username or password")
    if (origin[0], parts.scheme) == ("https", "http"):
        raise not_followed("it is not encrypted")
    method, headers, body = request.method, request.headers, request.body
    if method == "POST" and response.status < 307:
        method, body = "GET", None
        headers = {name: value for name, value in headers.items() if not name.lower().startswith("content-")}
    if server_of(url) != origin:
        if body or has_certificate:
            raise not_followed(f"the {'request body' if body else 'client certificate'} is not sent to another origin")
        headers = {name: value for name, value in headers.items() if name.lower() in _PUBLIC_HEADERS}
    return Request(method, url, headers, body)


def redirect_note(requested: str, responded: str) -> str:
    """Return text to append to an error if a request for one URL ended at another origin, or else ""."""
    if responded in ("", requested) or server_of(responded) == server_of(as_sent(requested)):
        return ""
    parts = urlsplit(responded)
    return f", after a redirect to {parts.scheme}://{parts.netloc}, which gets no credentials; use its URL instead"


def target_of(url: str, response: ResponseHead) -> str:
    """Return where *response* redirects a request for *url*, for messages. Its path may still contain a secret."""
    try:
        return without_query(linked_url(url, response.headers["Location"]))
    except ValueError:
        return "a malformed URL"
