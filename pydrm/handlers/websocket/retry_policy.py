"""
Decides when to retry after a connection was lost or rejected.

    status 410 Gone             Permanent: the only status that declares itself so (RFC 9110, section 15.5.11).
    rate limit with a delay     RateLimited: retry after the delay, plus up to 10% jitter.
    rate limit without a delay  RateLimited: the agent chooses the delay. This covers 429, 503, close code 1013, and
                                any close code with a reason such as "too many requests".
    expired credentials         Not a failure: reconnect. See `is_expiry`.
    any other, even 401 to 404  Temporary: retry with backoff.

`retry_after` defines which headers and statuses indicate a rate limit.

Retrying does not fix a wrong URL. But a server also returns 404 during a deployment, 401 while its login service is
down, and 403 if it blocks this node's address. So these are ordinary failures: another node tries after `give_up_after`
failures, and a resource that no node can open is quarantined and shows the reason. If it failed permanently instead, it
would stay down until an operator noticed.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from http import HTTPStatus

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.frames import Close, CloseCode

from pydrm.errors import HandlerError, Permanent, Temporary
from pydrm.handlers.http.retry_after import OVERLOADED, requested_delay_s
from pydrm.handlers.net.connect import ProxyRefused
from pydrm.system.clock import Clock, Random

GONE = 410
SPREAD = 0.1

_RATE_LIMITED = re.compile(
    r"too many (requests|connections|attempts)|rate.?limit|try again later|overloaded", re.IGNORECASE
)


# Servers close with these codes when they no longer accept the credentials: policy violation, unauthorized, and the
# range for private use.
_UNAUTHORIZED_CODES = frozenset({CloseCode.POLICY_VIOLATION, 3000, *range(4000, 5000)})

# A connection that is closed sooner was rejected: with a reason that says "expired", and with only such a code.
EXPIRED_AFTER_S = 0.5
UNAUTHORIZED_AFTER_S = 5.0


class RateLimited(Temporary):
    """
    The server requested a cooldown of `delay` seconds, or of unspecified length if `delay` is None.

    Attributes:
        spares_others: Whether the cooldown may apply to this URL only, because one host may front many services.
    """

    spares_others = False


def refusal(error: Exception, *, open_timeout_s: float, clock: Clock, random: Random) -> HandlerError:
    """Return the error to raise instead of *error*. Its message may contain secrets, and must be redacted."""
    match error:
        case ConnectionClosed(rcvd=Close(code=code, reason=reason)) if (
            code == CloseCode.TRY_AGAIN_LATER or _RATE_LIMITED.search(reason)
        ):
            return RateLimited(f"connection lost: {error}")
        case ConnectionClosed():
            return Temporary(f"connection lost: {error}")
        case InvalidStatus():
            return _refused(error, clock, random)
        case ProxyRefused(answer=answer):
            return _temporary(
                f"cannot connect: {error}", answer.status, lambda name: answer.headers.get(name, ""), clock, random
            )
        case TimeoutError():
            return Temporary(str(error) or f"not open within {open_timeout_s:g} s")
        case _:
            return Temporary(f"cannot connect: {error}")


def is_unauthorized(error: Exception) -> bool:
    """Return whether the server may have rejected the credentials, in the handshake or with a close code."""
    if isinstance(error, ConnectionClosed):
        return error.rcvd is not None and error.rcvd_then_sent is not False and error.rcvd.code in _UNAUTHORIZED_CODES
    return isinstance(error, InvalidStatus) and error.response.status_code == HTTPStatus.UNAUTHORIZED


def is_expiry(error: Exception, open_s: float, *, refreshes: bool) -> bool:
    """
    Return whether the server closed a connection that worked for *open_s* seconds because its credentials expired.

    A close code alone counts only if a hook *refreshes* the credentials.
    """
    if not isinstance(error, ConnectionClosed) or error.rcvd is None:
        return False
    if "expired" in error.rcvd.reason.lower():
        return open_s >= EXPIRED_AFTER_S
    return refreshes and is_unauthorized(error) and open_s >= UNAUTHORIZED_AFTER_S


def _refused(error: InvalidStatus, clock: Clock, random: Random) -> HandlerError:
    status = error.response.status_code
    message = f"refused with HTTP status {status}"
    if 300 <= status < 400:
        # Omit the redirect target, which may echo secrets from the request.
        message += ", a redirect, which is not followed"
    if status == GONE:
        return Permanent(f"{message}: permanently gone")
    return _temporary(message, status, lambda name: _first(error.response.headers, name), clock, random)


def _temporary(message: str, status: int, header: Callable[[str], str], clock: Clock, random: Random) -> Temporary:
    """Return the error for a response that did not upgrade the connection, by its status and headers."""
    delay = requested_delay_s(status, header, wall=clock.wall())
    if delay is None:
        return Temporary(message)
    if not delay:
        failure = RateLimited(message)
        failure.spares_others = status in OVERLOADED
        return failure
    return RateLimited(f"{message}, retrying after {delay:g} s", delay=delay * (1 + SPREAD * random.random()))


def _first(headers: Headers, name: str) -> str:
    """Return the first header *name*, or ""."""
    return next(iter(headers.get_all(name)), "")
