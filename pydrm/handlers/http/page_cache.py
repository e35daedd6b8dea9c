"""
`PageCache`: makes the requests for the pages of a list conditional. Shared by polls and sources.

A 304 says nothing about a header that links to the next page. Nor does it prove that the page has the same entries: a
validator such as the time of the newest row misses a deletion, which moves an entry up from each later page.

    Rule 1.  Cached pages are only used if the whole list is unchanged. After the first 304, `confirm` checks all later
             pages, at their previous links. If any page differs, the rest of the pass is unconditional.
    Rule 2.  The last page is requested unconditionally. It shows whether entries have moved, or a page was added.
    Rule 3.  A page that is rejected during that check counts as changed, because its link may be outdated. If the same
             body then has another link, links expire, and the cache is no longer used.
    Rule 4.  One in `UNCONDITIONAL_INTERVAL` passes is unconditional. That bounds the effect of an outdated link that
             still works, and of wrong validators.
    Rule 5.  The validators of a body that may have been cut off are only used once the same body has arrived twice.
    Rule 6.  Weak validators are only used once the same list has arrived twice. A pass during which the list changed
             may have missed an entry, and they would preserve that error.

The cache is not in the checkpoint, which has no room for it. The first pass of each holder is unconditional.
"""

from collections.abc import Awaitable, Callable

import attrs

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.http.conditional import NO_VALIDATORS, Validators, redirect_digest, validators
from pydrm.handlers.http.response import HttpResponse, all_lines

UNCONDITIONAL_INTERVAL = 10


class LinkOutdated(Exception):
    """A page was rejected whose link is from an earlier pass. That is no failure; see rule 3."""


@attrs.frozen
class CachedPage:
    """
    Attributes:
        digest: Identifies the body.
        next: Identifies the next page, or is None for the last one.
        has_link: Whether a Link header named a next page.
        is_complete: Whether the body is known not to have been cut off.
        response: The whole response, if the caller needs it after a 304.
    """

    digest: str
    next: str | None
    has_link: bool
    is_complete: bool
    validators: Validators
    response: HttpResponse | None


# Requests a page by its key. Returns the response, or None if the page has changed. Raises LinkOutdated.
Revalidate = Callable[[str, CachedPage, Validators], Awaitable[HttpResponse | None]]


class PageCache:
    """
    The pages of the current pass through a list, and of the previous one. A key identifies the URL of a page.

    Attributes:
        is_unconditional: Whether rule 4 or the caller made the current pass unconditional.
        confirmed: The responses that `confirm` has received. Take them from here instead of repeating the requests.
    """

    def __init__(self, bytes_max: int) -> None:
        self.is_unconditional = True
        self.confirmed: dict[str, HttpResponse] = {}
        self._bytes_max = bytes_max
        self._previous: dict[str, CachedPage] = {}
        self._current: dict[str, CachedPage] = {}
        self._passes = 0
        self._sends_validators = self._has_changed = self._was_rejected = self._links_expire = False

    @property
    def body_bytes(self) -> int:
        """The size of the bodies that the current pass has kept."""
        return sum(len(page.response.body) for page in self._current.values() if page.response is not None)

    def begin(self, *, unconditional: bool = False) -> None:
        """Start a pass at the first page."""
        self._previous, self._current, self.confirmed = self._current, {}, {}
        if unconditional or self._passes == UNCONDITIONAL_INTERVAL:
            self._passes = 0
        self.is_unconditional = not self._passes
        self._passes += 1
        pages = self._previous.values()
        is_whole = [page.next for page in pages] == [*self._previous, None][1:]
        is_settled = not (self._has_changed and any(page.validators.is_weak for page in pages))
        self._sends_validators = is_whole and is_settled and not (self.is_unconditional or self._links_expire)
        self._has_changed = self._was_rejected = False

    def previous(self, key: str) -> CachedPage | None:
        """Return the page as it was in the previous pass, unless the list is known to have changed."""
        return None if self._has_changed else self._previous.get(key)

    def validators(self, key: str, *, is_trusted: bool = False) -> Validators:
        """Return the validators for the request of a page. *is_trusted*: it shows every change of the list."""
        page = self.previous(key)
        if page is None or not page.is_complete or not (is_trusted or self._sends_validators):
            return NO_VALIDATORS
        return page.validators if is_trusted or page.next is not None else NO_VALIDATORS

    async def confirm(self, key: str, revalidate: Revalidate) -> bool:
        """After a 304 for *key*, return whether all later pages are unchanged too. If not, request *key* again."""
        page, size = self._previous[key], 0
        while page.next is not None:
            key, page = page.next, self._previous[page.next]
            try:
                response = await revalidate(key, page, self.validators(key))
            except LinkOutdated:
                response, self._was_rejected = None, True
            if (
                response is None
                or (response.status != 304 and _has_link(response) != page.has_link)
                or (size := size + len(response.body)) > self._bytes_max
            ):
                self.invalidate()
                return False
            self.confirmed[key] = response
        self._sends_validators = False
        return True

    def invalidate(self) -> None:
        """Treat the list as changed, so that the rest of this pass is unconditional."""
        self._has_changed, self.confirmed = True, {}

    def keep(self, key: str) -> CachedPage:
        """Record a 304, and return the page."""
        page = self._current[key] = self._previous[key]
        return page

    def put(
        self, key: str, response: HttpResponse, digest: str, next: str | None, *, is_complete: bool, keeps_body: bool
    ) -> CachedPage:
        """Record a full *response*. *is_complete*: its transport or its format proves that."""
        if (before := self._previous.get(key)) is not None and before.digest == digest:
            is_complete = True
            self._links_expire |= self._was_rejected and next is not None and next != before.next
        found = validators(response.headers, redirect_digest(response)) or NO_VALIDATORS
        kept = response if keeps_body and found != NO_VALIDATORS else None
        page = self._current[key] = CachedPage(digest, next, _has_link(response), is_complete, found, kept)
        return page


def may_be_page_error(attempt: FailedAttempt) -> bool:
    """Return whether *attempt* may concern only its page, unlike an outage, a rate limit or rejected credentials."""
    return (
        attempt.reached
        and attempt.retry_after_s is None
        and not attempt.is_overload
        and attempt.status not in (401, 407)
    )


def _has_link(response: HttpResponse) -> bool:
    return "next" in all_lines(response.headers, "Link")
