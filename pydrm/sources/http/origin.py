"""
`HttpOrigin`: the kind "source.http", a list fetched from a web server.

Requests are conditional (RFC 9110, section 13): the ETag and Last-Modified of the last response are sent back verbatim,
even by the next holder, so an unchanged list is not downloaded again.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from pydrm.agent.handles.hold import Hold
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.fields.route import DIRECT, Route
from pydrm.handlers.fields.secrets import SecretMissing, Secrets, reading
from pydrm.handlers.http.conditional import validators
from pydrm.handlers.http.rejection import failed_response
from pydrm.handlers.http.response import BodyTooLong, HttpResponse, RequestFailed, all_lines
from pydrm.handlers.net.urls import without_query
from pydrm.sources.fetching import Api, FetchedList, Fetcher, FetchFailed
from pydrm.sources.formats.chunked_json import AT_ONCE_BYTES_MAX
from pydrm.sources.http.page import format_of, read_page
from pydrm.sources.http.request import HttpRequest, NoNextPage, next_link, next_url
from pydrm.sources.http.secret import revealed
from pydrm.sources.options import SourceOptions
from pydrm.system.clock import Clock
from pydrm.system.threads import to_thread

if TYPE_CHECKING:
    from pydrm.handlers.http.client import HttpClient


POLL_S = 60.0

_CONTENT_RANGE = re.compile(r"(\d{1,18})-(\d{1,18})/(\d{1,18})")


class HttpOrigin:
    """The fields are listed in docs/sources.md."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def check(self, resource: Resource) -> SourceOptions:
        read = FieldReader.of(resource, may_hold_secrets=["proxy"])
        options = SourceOptions.read(read, poll_s=POLL_S)
        HttpRequest.read(read)
        Route.read(read)
        read.reject_unknown()
        return options

    def fetcher(self, hold: Hold) -> Fetcher:
        return _HttpFetcher(HttpRequest.read(FieldReader(hold.resource)), hold, self._clock)


class _HttpFetcher:
    def __init__(self, request: HttpRequest, hold: Hold, clock: Clock) -> None:
        self._request = request
        self._hold = hold
        self._clock = clock
        self._client: HttpClient | None = None
        self._route = DIRECT

    async def open(self, api: Api) -> None:
        """Do nothing; `fetch` creates the client."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        found: dict[str, str] = {}
        url, headers, body = await self._revealed(found)
        await self._use(await self._current_route())
        secrets = Secrets(found)
        try:
            return await self._fetch(known, url, headers, body, secrets)
        except FetchFailed as error:
            # The URL path may contain a secret, and a response may echo one.
            failure = FetchFailed(secrets.redact(str(error)), delay_s=error.delay_s, refused=error.refused)
        # Raise outside `except`, so that the original error, which may contain a secret, isn't chained.
        raise failure

    async def _fetch(
        self, known: Mapping[str, Json], url: str, headers: dict[str, str], body: Json, secrets: Secrets
    ) -> FetchedList | None:
        first = await self._send(url, headers | self._conditions(known), body, self._request.bytes_max)
        if first.status == 304 and known:
            return None
        entries: list[Any] = []
        response, at, seen = first, url, {url: None}
        left = self._request.bytes_max
        while True:
            content, listed = await self._page(response, at, secrets)
            entries += listed
            left -= len(response.body)
            following = self._next(url, response.url or at, response, content)
            if following is None:
                if len(seen) == 1 and _is_partial(response):
                    raise FetchFailed(
                        f"{without_query(at)} returned a partial list (status {response.status}, Content-Range "
                        f"{response.headers.get('Content-Range', '')!r}) without a link to the next page"
                    )
                break
            if following in seen or len(seen) == self._request.pages_max:
                why = "was already fetched" if following in seen else "exceeds max_pages"
                raise FetchFailed(f"the page after page {len(seen)} {why}; an incomplete list is not used")
            seen[following] = None
            at = following
            response = await self._send(at, headers, body, left)
        # The validators of the first page do not cover the others.
        etag, modified = (len(seen) == 1 and self._request.conditional and validators(first.headers)) or ("", "")
        known = {"etag": etag, "last_modified": modified}
        return FetchedList(entries, {name: value for name, value in known.items() if value}, secrets)

    async def wait(self, seconds: float) -> None:
        await (self._clock.sleep(seconds) if seconds else asyncio.Event().wait())

    async def close(self) -> None:
        if self._client is not None:
            client, self._client = self._client, None
            await client.close()

    async def _use(self, route: Route) -> None:
        """Create the HTTP client for *route*, unless the current client already uses it."""
        # Imported lazily, so that applications without an HTTP source don't load aiohttp.
        from pydrm.handlers.http.client import HttpClient

        if self._client is not None and route != self._route:
            await self.close()
        if self._client is None:
            # Disable keep-alive, since a connection would be idle for a minute between fetches.
            self._client, self._route = HttpClient(owner=self._hold, route=route, keepalive_s=None), route

    async def _current_route(self) -> Route:
        try:
            return await Route.held(self._hold)
        except Temporary as error:
            raise FetchFailed(str(error)) from None

    async def _revealed(self, found: dict[str, str]) -> tuple[str, dict[str, str], Json]:
        try:
            return await reading(self._reveal, found)
        except SecretMissing as error:
            raise FetchFailed(f"{error} on this node") from None

    def _reveal(self, found: dict[str, str]) -> tuple[str, dict[str, str], Json]:
        """Expand the URL, headers and body, adding the secrets used to *found*. May block on file reads."""
        request, hold = self._request, self._hold
        assignment = {"id": hold.resource.id, "node": hold.node, "token": str(hold.token)}
        # An id may contain "/" or "?", which would change the structure of the URL.
        quoted = {name: quote(value, safe="") for name, value in assignment.items()}
        url = revealed(request.url, quoted, found=found, in_url=True)
        headers = {name: str(revealed(value, assignment, found=found)) for name, value in request.headers.items()}
        return str(url), headers, revealed(request.body, {}, found=found)

    def _conditions(self, known: Mapping[str, Json]) -> dict[str, str]:
        conditions = {"If-None-Match": known.get("etag"), "If-Modified-Since": known.get("last_modified")}
        return {name: value for name, value in conditions.items() if isinstance(value, str)}

    async def _send(self, url: str, headers: Mapping[str, str], body: Json, bytes_max: int) -> HttpResponse:
        assert self._client is not None, "`_use` comes first"
        await self._hold.may_request()
        content = body if body is None or isinstance(body, str) else json.dumps(body).encode()
        if isinstance(content, bytes) and "content-type" not in map(str.lower, headers):
            headers = {**headers, "Content-Type": "application/json"}
        request = self._request
        try:
            response = await self._client.send(
                self._hold,
                request.method,
                url,
                headers,
                content,
                timeout_s=request.timeout_s,
                bytes_max=bytes_max,
                redirects=request.follow_redirects,
            )
        except RequestFailed as error:
            if error.by_proxy is None:
                raise FetchFailed(str(error)) from None
            raise self._refused(error.by_proxy, str(error)) from None
        except BodyTooLong as error:
            raise FetchFailed(f"{error} (max_bytes)") from None
        if response.status == 304 or 200 <= response.status < 300:
            return response
        where = f"{without_query(url)} answered with status {response.status}"
        if "Location" in response.headers:
            where += f" and redirects to {without_query(response.headers['Location'])}, which is not followed"
            where += "" if request.follow_redirects else "; change url, or set follow_redirects"
        raise self._refused(response, where)

    def _refused(self, response: HttpResponse, problem: str) -> FetchFailed:
        """Return the error for an unsuccessful status, and start a cooldown if the server requested one."""
        # Omit the URL, whose path may contain a secret.
        attempt = failed_response(f"answered with status {response.status}", response, self._clock)
        refused = attempt.asked_s is not None or attempt.is_rejection
        return FetchFailed(problem, delay_s=self._hold.failed(attempt) or 0.0, refused=refused)

    async def _page(self, response: HttpResponse, url: str, secrets: Secrets) -> tuple[object, list[Any]]:
        if response.status == 304:
            raise FetchFailed(f"{without_query(url)} returned 304 for an unconditional request")
        read = partial(read_page, self._request, response, url, secrets)
        is_json = (self._request.format or format_of(response, url)) == "json"
        return read() if is_json and len(response.body) <= AT_ONCE_BYTES_MAX else await to_thread(read)

    def _next(self, first: str, current: str, response: HttpResponse, content: object) -> str | None:
        try:
            # Ignore the Link header if the definition takes the next page from the body.
            link = "" if self._request.next else next_link(all_lines(response.headers, "Link"), current)
            return next_url(self._request, first, current, link, content)
        except (NoNextPage, ValueError) as error:
            raise FetchFailed(f"{error}; an incomplete list is not used") from None


def _is_partial(response: HttpResponse) -> bool:
    """Return whether the status or Content-Range (RFC 9110, section 14.4) indicates a partial list."""
    covered = _CONTENT_RANGE.search(response.headers.get("Content-Range", ""))
    if covered is None:
        return response.status == 206
    return int(covered[2]) - int(covered[1]) + 1 < int(covered[3])
