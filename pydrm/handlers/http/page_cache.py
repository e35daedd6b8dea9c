"""
`PageCache`: makes the requests for the pages of a list conditional. Shared by polls and sources. Sans I/O.

A 304 proves that the body of a page is unchanged, but says nothing about a header that links to the next page.

    Rule 1.  After a 304, the list continues with the link that the page had before.
    Rule 2.  The last page is requested unconditionally, because it may be full and have gained a link.
    Rule 3.  If a page is rejected after a 304, the link may be outdated, so the list starts again unconditionally.
             If the same body then has another link, links expire, and the cache is no longer used.
    Rule 4.  One in `UNCONDITIONAL_INTERVAL` passes is unconditional. That bounds the effect of an outdated link that
             still works, and of wrong validators.
    Rule 5.  The validators of a body that may have been cut off are only used once the same body has arrived twice.

The cache is not in the checkpoint, which has no room for it. The first pass of each holder is unconditional.
"""

from __future__ import annotations

import attrs

from pydrm.agent.handles.failure import FailedAttempt
from pydrm.handlers.http.conditional import NO_VALIDATORS, Validators, redirect_digest, validators
from pydrm.handlers.http.response import HttpResponse

UNCONDITIONAL_INTERVAL = 10


class LinkOutdated(Exception):
    """A page was rejected whose link is from an earlier pass. That is no failure; see rule 3."""


@attrs.frozen
class CachedPage:
    """
    Attributes:
        digest: Identifies the body.
        next: Identifies the next page, or is None for the last one.
        is_complete: Whether the body is known not to have been cut off.
        response: The whole response, if the caller needs it after a 304.
    """

    digest: str
    next: str | None
    is_complete: bool
    validators: Validators
    response: HttpResponse | None


class PageCache:
    """
    The pages of the current pass through a list, and of the previous one. A key identifies the URL of a page.

    Attributes:
        is_unconditional: Whether the current pass must not send validators.
    """

    def __init__(self) -> None:
        self.is_unconditional = True
        self._previous: dict[str, CachedPage] = {}
        self._current: dict[str, CachedPage] = {}
        self._passes = 0
        self._was_rejected = self._links_expire = False

    @property
    def body_bytes(self) -> int:
        """The size of the bodies that the current pass has kept."""
        return sum(len(page.response.body) for page in self._current.values() if page.response is not None)

    def begin(self, *, unconditional: bool = False, after_rejection: bool = False) -> None:
        """Start a pass at the first page."""
        self._previous, self._current = self._current, {}
        if unconditional or after_rejection or self._passes == UNCONDITIONAL_INTERVAL:
            self._passes = 0
        self.is_unconditional, self._was_rejected = not self._passes, after_rejection
        self._passes += 1

    def get(self, key: str, *, is_trusted: bool = False) -> CachedPage | None:
        """Return the page if its request may be conditional. *is_trusted*: it shows every change of the list."""
        page = self._previous.get(key)
        if page is None or not page.is_complete or page.validators == NO_VALIDATORS:
            return None
        return page if is_trusted or not (self.is_unconditional or self._links_expire or page.next is None) else None

    def keep(self, key: str) -> None:
        """Record a 304 for the page that `get` returned."""
        self._current[key] = self._previous[key]

    def put(
        self, key: str, response: HttpResponse, digest: str, next: str | None, *, is_complete: bool, keeps_body: bool
    ) -> CachedPage:
        """Record a full *response*. *is_complete*: its transport or its format proves that."""
        if (before := self._previous.get(key)) is not None and before.digest == digest:
            is_complete = True
            self._links_expire |= self._was_rejected and next is not None and next != before.next
        found = validators(response.headers, redirect_digest(response)) or NO_VALIDATORS
        kept = response if keeps_body and found != NO_VALIDATORS else None
        page = self._current[key] = CachedPage(digest, next, is_complete, found, kept)
        return page


def may_be_page_error(attempt: FailedAttempt) -> bool:
    """Return whether *attempt* may concern only its page, unlike an outage, a rate limit or rejected credentials."""
    return (
        attempt.reached
        and attempt.retry_after_s is None
        and not attempt.is_overload
        and attempt.status not in (401, 407)
    )
