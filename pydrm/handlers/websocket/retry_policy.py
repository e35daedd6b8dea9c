"""
Decides when to retry after a connection was lost or rejected.

Close code 1013, and any close code with a reason such as "too many requests", is a rate limit without a delay. See
`http.rejection` for HTTP statuses, and `is_expiry` for expired credentials, which are not a failure.
"""

from __future__ import annotations

import re
from http import HTTPStatus

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.frames import Close, CloseCode

from pydrm.errors import HandlerError, Temporary
from pydrm.handlers.http.rejection import RateLimited, rejection, temporary
from pydrm.handlers.net.connect import ProxyRefused
from pydrm.system.clock import Clock, Random

_RATE_LIMITED = re.compile(
    r"too many (requests|connections|attempts)|rate.?limit|try again later|overloaded", re.IGNORECASE
)


# Servers close with these codes when they no longer accept the credentials: policy violation, unauthorized, and the
# range for private use.
_UNAUTHORIZED_CODES = frozenset({CloseCode.POLICY_VIOLATION, 3000, *range(4000, 5000)})

# A connection that is closed sooner was rejected: with a reason that says "expired", and with only such a code.
EXPIRED_AFTER_S = 0.5
UNAUTHORIZED_AFTER_S = 5.0


def refusal(error: Exception, *, open_timeout_s: float, clock: Clock, random: Random) -> HandlerError:
    """Return the error to raise instead of *error*. Its message may contain secrets, and must be redacted."""
    match error:
        case ConnectionClosed(rcvd=Close(code=code, reason=reason)) if (
            code == CloseCode.TRY_AGAIN_LATER or _RATE_LIMITED.search(reason)
        ):
            return RateLimited(f"connection lost: {error}")
        case ConnectionClosed():
            return Temporary(f"connection lost: {error}")
        case InvalidStatus(response=response):
            return rejection(response.status_code, lambda name: _first(response.headers, name), clock, random)
        case ProxyRefused(answer=answer):
            return temporary(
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


def _first(headers: Headers, name: str) -> str:
    """Return the first header *name*, or ""."""
    return next(iter(headers.get_all(name)), "")
