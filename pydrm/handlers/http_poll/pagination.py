"""
`Pagination`: decides how a poll with several pages requests each of them, and which page comes next. Sans I/O.

    Rule 1.  Pages are requested conditionally, by the rules of `PageCache`. A URL that is polled repeatedly is only
             subject to its rule 4, which finds the second page of a list that had exactly one full page.
    Rule 2.  If a later page is rejected or keeps failing, its cursor may have expired or the list may have shrunk. The
             poll returns to the first page, which for a feed is its last position with `later` or `keep`. That is
             never given up.
    Rule 3.  With `trust_first_page`, an unchanged first page ends the poll, unless the last pass was incomplete.

A move, a change of the list or a new value of a secret file costs one unconditional pass, or two with weak validators.
"""

import enum

import attrs
from msgspec.structs import replace
from multidict import CIMultiDict, CIMultiDictProxy

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.handlers.http.conditional import NO_VALIDATORS, Validators
from pydrm.handlers.http.page_cache import CachedPage, PageCache, may_be_page_error
from pydrm.handlers.http.response import HttpResponse, all_lines
from pydrm.handlers.http_poll.page import Page, Reported
from pydrm.handlers.http_poll.plan import PollPlan
from pydrm.handlers.http_poll.position import DIGESTS_MAX, Following, PollPosition

# How often in a row a page may fail in another way than by a rejection, such as with status 500 or in a callback.
PAGE_FAILURES_MAX = 3


class Step(enum.Enum):
    """How a poll continues after a page."""

    FOLLOW = enum.auto()  # `next_page` or `next_request` decides
    END = enum.auto()  # the response has nothing new, so it cannot name another page
    SKIP_LIST = enum.auto()  # the first page is unchanged, and stands for the whole list (rule 3)


class Pagination:
    """
    Attributes:
        is_link_old: Whether the current page was reached by a link from an earlier poll, which may have expired.
    """

    def __init__(self, plan: PollPlan) -> None:
        self.is_link_old = False
        self._plan = plan
        self.cache = PageCache(plan.bytes_max)
        self._is_forced = False

    def begin(self, position: PollPosition, *, is_forced: bool, after_rejection: bool) -> None:
        """Start a poll at *position*. If *is_forced*, it requests every page unconditionally."""
        self._is_forced, self.is_link_old = is_forced, position.page > 0
        if position.page:
            self.cache.invalidate()
        else:
            self.cache.begin(unconditional=is_forced or after_rejection)

    @property
    def checks_links(self) -> bool:
        """Whether `next_request` is called even for an unchanged response of a URL that is polled repeatedly."""
        return self._is_forced or (self.cache.is_unconditional and not self._plan.trust_first_page)

    def validators(self, position: PollPosition) -> Validators:
        """Return the validators for the request of *position*."""
        if not position.is_in_list:
            return NO_VALIDATORS if self.checks_links else position.validators
        page = self.cache.previous(position.target)
        if page is None or not position.has_page(page.digest):
            return NO_VALIDATORS
        return self.cache.validators(position.target, is_trusted=self.ends_if_unchanged(position))

    def ends_if_unchanged(self, position: PollPosition) -> bool:
        """Return whether rule 3 applies to *position*."""
        is_first = position.is_in_list and not position.page
        return self._plan.trust_first_page and is_first and not (position.partial or self._is_forced)

    def needs_confirmation(self, position: PollPosition) -> bool:
        """Return whether a 304 for *position* only counts if the later pages are unchanged too."""
        return position.is_in_list and not self.ends_if_unchanged(position)

    def not_modified(self, position: PollPosition, fetched: HttpResponse) -> tuple[CachedPage, HttpResponse]:
        """Record the 304 *fetched* for a page. Return that page, and the response for `on_response`."""
        page = self.cache.keep(position.target)
        if page.response is None:
            return page, fetched
        # As in any cache (RFC 9111, section 3.2).
        headers = CIMultiDict(page.response.headers)
        headers.update([(name, value) for name, value in fetched.headers.items() if name.lower() != "content-length"])
        return page, attrs.evolve(page.response, headers=CIMultiDictProxy(headers))

    def cached_page_reported(self, position: PollPosition, cached: CachedPage) -> Reported:
        """Return where the poll stands after a page that was `not_modified`."""
        if self.ends_if_unchanged(position):
            return Reported(position, changed=False)
        after = replace(position, seen=cached.digest, partial=_is_pass_partial(position))
        return Reported(after, changed=False, next=cached.next)

    def step_after(self, page: Page) -> Step:
        if not page.has_content:
            return Step.END
        if page.changed:
            return Step.FOLLOW
        if self.ends_if_unchanged(page.before):
            return Step.SKIP_LIST
        # The body of a full last page stays the same when a header starts to name the next one.
        is_linked = not page.before.target and "next" in all_lines(page.fetched.headers, "Link")
        return Step.FOLLOW if page.before.is_in_list or is_linked or self.checks_links else Step.END

    def page_reported(self, page: Page, step: Step, follow: Following | None) -> Reported:
        """Record *page*, and return where the poll stands. *follow* is the result of `next_request`, if any."""
        before, changed = page.before, page.changed
        target, is_later, is_kept = follow or (None, False, False)
        # A feed that has caught up may name its current cursor, which is not worth requesting again at once.
        has_caught_up = target == before.target and not changed
        next = None if is_later or has_caught_up else target
        if is_kept and next is not None:
            return Reported(page.after.at(next), changed, next)
        is_partial = self._plan.trust_first_page and (_is_pass_partial(before) or not page.is_complete)
        after = replace(page.after, partial=is_partial)
        if before.is_in_list or next is not None:
            self._record(after, page.fetched, next, is_complete=page.is_complete)
        if step is Step.SKIP_LIST:
            return Reported(before, changed)
        if next is not None:
            return Reported(after, changed, next)
        if target is not None:
            return Reported(after.at(target), changed)
        # After the last page, the next poll begins with the definition's url. An unchanged cursor is kept.
        if step is Step.FOLLOW or before.is_known_page or not self._plan.may_have_cursor:
            return Reported(after.first_page_after_last(), changed)
        return Reported(after.at(after.target), changed)

    def _record(self, after: PollPosition, fetched: HttpResponse, next: str | None, *, is_complete: bool) -> None:
        """Record a page that has been reported, and the target of the *next* one."""
        plan, cache = self._plan, self.cache
        # `on_response` gets the body of every page, from which it can tell what has been removed.
        needs_body = bool(plan.on_response)
        has_room = not needs_body or cache.body_bytes + len(fetched.body) <= plan.bytes_max
        if (before := cache.previous(after.target)) is None or before.digest != after.seen:
            cache.invalidate()
        if has_room and after.page < min(DIGESTS_MAX, plan.pages_max):
            cache.put(after.target, fetched, after.seen, next, is_complete=is_complete, keeps_body=needs_body)


def is_page_lost(attempt: FailedAttempt, failures: int) -> bool:
    """Return whether rule 2 applies after *attempt*, the last of *failures* in a row. It doesn't during an outage."""
    is_rejected = attempt.is_rejection and (attempt.status or 0) >= 300
    return may_be_page_error(attempt) and (is_rejected or failures >= PAGE_FAILURES_MAX)


def _is_pass_partial(position: PollPosition) -> bool:
    """Return whether the pass that has reached *position* may have missed a change. The first page begins a new one."""
    return position.partial and position.page > 0
