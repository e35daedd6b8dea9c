"""
`refusal`: decides when to try again after a connection was lost or refused.

    status 410 Gone             Permanent: the only status that says that it will stay so (RFC 9110, section 15.5.11).
    not now, with a time        NotNow, after that time and up to a tenth more, so that not all come back at once.
    not now, without a time     NotNow, after a time that the agent chooses: 429, 503, or close code 1013. Many close
                                with 1008 or a code of their own, and a reason such as "too many requests".
    any other, also 401 to 404  Temporary, after a backoff.

`retry_after` tells which headers and statuses mean "not now".

A wrong url is not fixed by retrying. But a third party that is being deployed answers 404 too, one whose login service
is down answers 401, and one that blocks the address of this node answers 403. So these count as ordinary failures:
another node tries after `give_up_after` failures, and a resource that no node can open is quarantined and shows the
reason. If such a resource were given up for good, it would stay down until an operator noticed.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.frames import Close, CloseCode

from pydrm.errors import HandlerError, Permanent, Temporary
from pydrm.handlers.http.retry_after import OVERLOADED, asked_wait_s
from pydrm.handlers.net.connect import ProxyRefused
from pydrm.system.clock import Clock, Random

GONE = 410
SPREAD = 0.1

_NOT_NOW = re.compile(r"too many (requests|connections|attempts)|rate.?limit|try again later|overloaded", re.IGNORECASE)


class NotNow(Temporary):
    """
    The third party wants to be left alone: for `delay` seconds, or if that is None for a time that it does not name.

    Attributes:
        spares_others: Whether that may be meant for this url alone: behind one host there may be many services.
    """

    spares_others = False


def refusal(error: Exception, *, open_timeout_s: float, clock: Clock, random: Random) -> HandlerError:
    """Return the error to raise instead of *error*. Its message may contain secrets, and must be redacted."""
    match error:
        case ConnectionClosed(rcvd=Close(code=code, reason=reason)) if (
            code == CloseCode.TRY_AGAIN_LATER or _NOT_NOW.search(reason)
        ):
            return NotNow(f"connection lost: {error}")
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


def _refused(error: InvalidStatus, clock: Clock, random: Random) -> HandlerError:
    status = error.response.status_code
    message = f"refused with HTTP status {status}"
    if 300 <= status < 400:
        # The target is not shown: it may repeat secrets of the request.
        message += ", a redirect, which is not followed"
    if status == GONE:
        return Permanent(f"{message}: gone for good")
    return _temporary(message, status, lambda name: _first(error.response.headers, name), clock, random)


def _temporary(message: str, status: int, header: Callable[[str], str], clock: Clock, random: Random) -> Temporary:
    """Return the error for a response that did not upgrade the connection, by its status and headers."""
    delay = asked_wait_s(status, header, wall=clock.wall())
    if delay is None:
        return Temporary(message)
    if not delay:
        failure = NotNow(message)
        failure.spares_others = status in OVERLOADED
        return failure
    return NotNow(f"{message}, to be tried again after {delay:g} s", delay=delay * (1 + SPREAD * random.random()))


def _first(headers: Headers, name: str) -> str:
    """Return the first header *name*, or ""."""
    return next(iter(headers.get_all(name)), "")
