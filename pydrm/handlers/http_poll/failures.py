"""
Describes the failures of a poll that aren't plain HTTP errors: an unusable response, and a failure of an earlier run.

A failure ends a poller's run. The next run may be on another node, and knows only what the position says about it.
"""

from __future__ import annotations

import attrs

from pydrm.agent.handles.failure import FailedAttempt, Origin
from pydrm.handlers.http.rejection import failed_response
from pydrm.handlers.http.response import HttpResponse
from pydrm.handlers.http_poll.position import PollPosition
from pydrm.system.clock import Clock


@attrs.frozen
class UnusableAttempt(FailedAttempt):
    """
    A response that the client has rejected, such as an oversized body or a redirect loop.

    It is retried like a 5xx. The backoff of a network error would download it every minute, whatever the interval, and
    waiting for the next regular poll would make a brief glitch cost a whole interval.
    """

    @classmethod
    def described(cls, detail: str, brief: str) -> FailedAttempt:
        return cls(detail, reached=True, arose=Origin.THIRD_PARTY, brief=brief)

    @property
    def is_server_error(self) -> bool:
        return True


def saved_failure(position: PollPosition, clock: Clock) -> FailedAttempt:
    """Describe the last poll, which may be a previous holder's, from *position*."""
    if position.unusable:
        return UnusableAttempt.described(position.unusable, position.unusable)
    if not position.status:
        return FailedAttempt("the last poll did not succeed")
    response = HttpResponse(position.status, {}, b"")
    return failed_response(f"HTTP status {position.status}", response, clock, by_proxy=position.by_proxy)
