"""
`Sender`: sends one request of a poll, and classifies its outcome. It knows nothing about pages.

    2xx, an accepted status, or 304 to a conditional request   a usable response
    any other status                                           an `ErrorResponse`, on which the caller decides
    no response, an unreadable body, or a failed hook          a failed poll
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

import attrs
from multidict import CIMultiDict, CIMultiDictProxy

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.errors import HandlerError
from pydrm.handlers.delivery.calling import drop_if_fenced
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.http.conditional import Validators
from pydrm.handlers.http.redirects import is_redirect, redirect_note, target_of
from pydrm.handlers.http.rejection import failed_request, failed_response
from pydrm.handlers.http.request_hook import HookedClient
from pydrm.handlers.http.response import BodyTooLong, HttpResponse, RequestFailed, UnusableResponse
from pydrm.handlers.http_poll.admission import Admission
from pydrm.handlers.http_poll.delays import ServerDelays
from pydrm.handlers.http_poll.failures import Failures, UnusableAttempt
from pydrm.handlers.http_poll.plan import TIMEOUT_S, PollPlan
from pydrm.handlers.http_poll.position import url_of
from pydrm.handlers.http_poll.progress import Progress
from pydrm.handlers.http_poll.release import ReleaseGuard
from pydrm.system.clock import Clock

if TYPE_CHECKING:
    from pydrm.handlers.http.client import HttpClient


@attrs.frozen
class ErrorResponse:
    """A response with an error status. It isn't recorded as a failure yet: it may only mean that a link is old."""

    attempt: FailedAttempt
    body: bytes = attrs.field(repr=False)


@attrs.define(eq=False, repr=False)
class Sender:
    """
    Attributes:
        took_s: How long the last response took to arrive.
    """

    _plan: PollPlan
    _context: HoldContext
    _clock: Clock
    _counts: Counts
    _client: HttpClient | HookedClient
    _progress: Progress
    _admission: Admission
    _release: ReleaseGuard
    _delays: ServerDelays
    _failures: Failures
    took_s: float = 0.0

    def after_hook(self, function: Callable[[], None]) -> None:
        """From now on, call *function* between the `on_request` hook and its request, if there is such a hook."""
        if isinstance(self._client, HookedClient):
            self._client.after_hook = function

    async def send(self, target: str, validators: Validators) -> HttpResponse | ErrorResponse:
        """Request *target*, conditionally if there are *validators*. Raises HandlerError if that fails, or Fenced."""
        plan, request = self._plan, self._progress.request
        url = url_of(target, request.url)
        conditions = {} if validators.at and not plan.follow_redirects else validators.conditions()
        # A long poll that has no response yet may be healthy.
        self._context.status.stays = plan.timeout_s > TIMEOUT_S
        awaits_news = plan.timeout_s > TIMEOUT_S and plan.method != "POST"
        if awaits_news:
            self._release.allow()
        begun_at = self._clock.now()
        try:
            fetched = await self._client.send(
                self._context,
                plan.method,
                url,
                {**request.headers, **conditions} if conditions else request.headers,
                request.body,
                timeout_s=plan.timeout_s,
                bytes_max=plan.bytes_max,
                redirects=plan.follow_redirects,
                validated_at=validators.at,
                on_content=self._release.delay_unless_begun if awaits_news else None,
            )
        except RequestFailed as error:
            raise self._request_failed(error, begun_at) from error
        except HandlerError as error:
            # The hook failed. The poll is due again after the backoff, not after a whole interval.
            self._failures.poll_failed(attrs.evolve(FailedAttempt.of(error), in_app=True))
            raise
        except BodyTooLong as error:
            self._admission.url_responded()
            attempt = UnusableAttempt.described(str(error), "the response was too long")
            raise self._failures.poll_failed(attempt) from error
        self.took_s = self._clock.now() - begun_at
        drop_if_fenced(self._context, self._counts)
        if awaits_news:
            self._release.delay_unless_begun()
        status = fetched.status
        if 200 <= status < 300 or (status == 304 and conditions) or status in plan.accept_statuses:
            return self._accept(fetched, begun_at)
        return self._reject(fetched, url, begun_at)

    def _request_failed(self, error: RequestFailed, begun_at: float) -> HandlerError:
        if isinstance(error, UnusableResponse):
            attempt = UnusableAttempt.described(str(error), error.brief)
        else:
            attempt = failed_request(error, self._client.route, self._clock, max_s=self._plan.wait_max_s)
        if error.sent:
            self._admission.url_failed(attempt, attempt.summary, begun_at)
        else:
            self._admission.host_failed(attempt)
        return self._failures.poll_failed(attempt)

    def _accept(self, fetched: HttpResponse, begun_at: float) -> HttpResponse:
        self._admission.url_responded()
        self._delays.note(fetched)
        is_error_page = fetched.status in self._plan.accept_statuses
        if is_error_page and fetched.body_error:
            attempt = FailedAttempt(f"HTTP status {fetched.status}: {fetched.body_error}", fetched.status, reached=True)
            raise self._failures.poll_failed(attempt, fetched.body)
        self._context.attempts.succeeded(begun_at)
        return _without_validators(fetched) if is_error_page else fetched

    def _reject(self, fetched: HttpResponse, url: str, begun_at: float) -> ErrorResponse:
        if fetched.status < 500:
            self._admission.url_responded()
        detail = f"HTTP status {fetched.status}"
        if is_redirect(fetched):
            target = self._context.redactor.redact(target_of(url, fetched))
            detail += f", a redirect, which is not followed; change url to {target}, or set follow_redirects"
        detail += redirect_note(self._progress.request.url, fetched.url)
        attempt = failed_response(detail, fetched, self._clock, max_s=self._plan.wait_max_s)
        if fetched.status >= 500:
            self._admission.url_failed(attempt, f"HTTP status {fetched.status}", begun_at)
        return ErrorResponse(attempt, fetched.body)


def _without_validators(fetched: HttpResponse) -> HttpResponse:
    """The validators of an error page could make the server respond with 304 once the content is back."""
    fields = [(name, value) for name, value in fetched.headers.items() if name.lower() not in ("etag", "last-modified")]
    return attrs.evolve(fetched, headers=CIMultiDictProxy(CIMultiDict(fields)))
