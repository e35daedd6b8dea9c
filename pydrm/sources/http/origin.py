"""
`HttpOrigin`: the kind "source.http", a list that a web server has.

Requests are conditional (RFC 9110, section 13): the ETag and Last-Modified of the last response are sent back as they
were received, also by the next holder. So a list that has not changed is not sent again.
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
from pydrm.core.codec import UNREADABLE
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Temporary
from pydrm.handlers.delivery.decoding import json_of
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.fields.route import DIRECT, Route
from pydrm.handlers.fields.secrets import SecretMissing, Secrets, reading
from pydrm.handlers.http.conditional import validators
from pydrm.handlers.http.response import BodyTooLong, HttpResponse, RequestFailed, all_lines
from pydrm.handlers.http.retry_after import OVERLOADED, asked_wait_s, may_soon_pass
from pydrm.sources.entries import list_at
from pydrm.sources.fetching import Api, FetchedList, Fetcher, FetchFailed
from pydrm.sources.formats.chunked_json import AT_ONCE_BYTES_MAX, decode_json
from pydrm.sources.http.request import HttpRequest, NoNextPage, next_link, next_url, without_query
from pydrm.sources.http.secret import revealed
from pydrm.sources.options import SourceOptions
from pydrm.system.clock import Clock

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
        read.refuse_others()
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
        """There is nothing to prepare: `fetch` makes the client."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        found: dict[str, str] = {}
        url, headers, body = await self._revealed(found)
        await self._use(await self._current_route())
        try:
            return await self._fetch(known, url, headers, body)
        except FetchFailed as error:
            # The url may have a secret in its path, and a response may repeat one.
            failure = FetchFailed(Secrets(found).redact(str(error)), delay_s=error.delay_s, refused=error.refused)
        # Raised outside of `except`: there the original error, which may show a secret, would be its context.
        raise failure

    async def _fetch(
        self, known: Mapping[str, Json], url: str, headers: dict[str, str], body: Json
    ) -> FetchedList | None:
        first = await self._ask(url, headers | self._conditions(known), body, self._request.bytes_max)
        if first.status == 304 and known:
            return None
        entries: list[Any] = []
        answer, at, seen = first, url, {url: None}
        left = self._request.bytes_max
        while True:
            content = await self._content(answer, at)
            entries += self._list(content, at)
            left -= len(answer.body)
            following = self._next(url, at, answer, content)
            if following is None:
                if len(seen) == 1 and _is_part(answer):
                    raise FetchFailed(
                        f"{without_query(at)} answered with a part of the list (status {answer.status}, Content-Range "
                        f"{answer.headers.get('Content-Range', '')!r}) and named no next page"
                    )
                break
            if following in seen or len(seen) == self._request.pages_max:
                why = "is one that was fetched already" if following in seen else "is past max_pages"
                raise FetchFailed(f"the page after number {len(seen)} {why}; an incomplete list is not used")
            seen[following] = None
            at = following
            answer = await self._ask(at, headers, body, left)
        # The validators of the first page do not cover the others.
        etag, modified = (len(seen) == 1 and self._request.conditional and validators(first.headers)) or ("", "")
        known = {"etag": etag, "last_modified": modified}
        return FetchedList(entries, {name: value for name, value in known.items() if value})

    async def wait(self, seconds: float) -> None:
        await (self._clock.sleep(seconds) if seconds else asyncio.Event().wait())

    async def close(self) -> None:
        if self._client is not None:
            client, self._client = self._client, None
            await client.close()

    async def _use(self, route: Route) -> None:
        """Make the HTTP client for *route*, unless the present one is for it."""
        # Only here, so that an app without such a source does not load aiohttp.
        from pydrm.handlers.http.client import HttpClient

        if self._client is not None and route != self._route:
            await self.close()
        if self._client is None:
            # Between two fetches a connection would be idle for a minute, so each request has its own.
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
        """Fill in url, headers and body, and add the secrets in them to *found*. Reads files, so it may block."""
        request, hold = self._request, self._hold
        assignment = {"id": hold.resource.id, "node": hold.node, "token": str(hold.token)}
        # An id may contain "/" or "?", which would change the parts of the url.
        quoted = {name: quote(value, safe="") for name, value in assignment.items()}
        url = revealed(request.url, quoted, found=found, in_url=True)
        headers = {name: str(revealed(value, assignment, found=found)) for name, value in request.headers.items()}
        return str(url), headers, revealed(request.body, {}, found=found)

    def _conditions(self, known: Mapping[str, Json]) -> dict[str, str]:
        conditions = {"If-None-Match": known.get("etag"), "If-Modified-Since": known.get("last_modified")}
        return {name: value for name, value in conditions.items() if isinstance(value, str)}

    async def _ask(self, url: str, headers: Mapping[str, str], body: Json, bytes_max: int) -> HttpResponse:
        assert self._client is not None, "`_use` comes first"
        await self._hold.may_request()
        content = body if body is None or isinstance(body, str) else json.dumps(body).encode()
        if isinstance(content, bytes) and "content-type" not in map(str.lower, headers):
            headers = {**headers, "Content-Type": "application/json"}
        request = self._request
        try:
            answer = await self._client.send(
                self._hold, request.method, url, headers, content, timeout_s=request.timeout_s, bytes_max=bytes_max
            )
        except RequestFailed as error:
            if error.by_proxy is None:
                raise FetchFailed(str(error)) from None
            raise self._refused(error.by_proxy, str(error)) from None
        except BodyTooLong as error:
            raise FetchFailed(f"{error} (max_bytes)") from None
        if answer.status == 304 or 200 <= answer.status < 300:
            return answer
        where = f"{without_query(url)} answered with status {answer.status}"
        if "Location" in answer.headers:
            where += f" and leads to {without_query(answer.headers['Location'])}, which is not followed"
        raise self._refused(answer, where)

    def _refused(self, answer: HttpResponse, problem: str) -> FetchFailed:
        """Return the error for an unusable status. Hold the server back if it asked for that."""
        asked_s = asked_wait_s(answer.status, lambda name: answer.headers.get(name, ""), wall=self._clock.wall())
        refused = asked_s is not None or not may_soon_pass(answer.status)
        # Without the url, which may have a secret in its path.
        reason = f"answered with status {answer.status}"
        if asked_s:
            self._hold.hold_back(asked_s, reason)
        elif asked_s is not None:
            asked_s = self._hold.refused(reason, spares_others=answer.status in OVERLOADED)
        return FetchFailed(problem, delay_s=asked_s or 0.0, refused=refused)

    async def _content(self, answer: HttpResponse, url: str) -> object:
        if answer.status == 304:
            raise FetchFailed(f"{without_query(url)} answered 304 to a request without conditions")
        try:
            read = partial(json_of, answer.body, answer.headers.get("Content-Type", ""), decode_json)
            return read() if len(answer.body) <= AT_ONCE_BYTES_MAX else await asyncio.to_thread(read)
        except UNREADABLE as error:
            raise FetchFailed(f"{without_query(url)} answered with invalid JSON: {error}") from None

    def _list(self, content: object, url: str) -> list[Any]:
        try:
            return list_at(content, self._request.list)
        except ValueError as error:
            raise FetchFailed(f"in the answer of {without_query(url)}: {error}") from None

    def _next(self, first: str, current: str, answer: HttpResponse, content: object) -> str | None:
        try:
            # The header does not matter where the definition says that the content names the next page.
            link = "" if self._request.next else next_link(all_lines(answer.headers, "Link"), current)
            return next_url(self._request, first, current, link, content)
        except (NoNextPage, ValueError) as error:
            raise FetchFailed(f"{error}; an incomplete list is not used") from None


def _is_part(answer: HttpResponse) -> bool:
    """Whether *answer* has a part of its list only, by its Content-Range (RFC 9110, section 14.4) or its status."""
    covered = _CONTENT_RANGE.search(answer.headers.get("Content-Range", ""))
    if covered is None:
        return answer.status == 206
    return int(covered[2]) - int(covered[1]) + 1 < int(covered[3])
