"""
What a bot does when its vendor fails.

A handler that raises loses its client, with the listeners, dialogs and timers in it. So a bot retries in place.
"""

import asyncio
from collections.abc import Awaitable, Callable

from pydrm import FailureOrigin, Hold, Permanent, Temporary, get_logger, log_context

# As in aiogram. pydrm's own backoff grows to a minute, which is a long time in a chat.
RETRY_MAX_S = 5


_logger = get_logger("pydrm.integrations")


class Outage(Temporary):
    """A failure that may be over in a moment."""

    def __init__(self, detail: str, origin: FailureOrigin, cause: str, delay_s: float | None = None) -> None:
        super().__init__(detail, delay=delay_s, origin=origin, cause=cause)
        self.origin = origin
        self.cause = cause


def rejected(vendor: str, error: Exception) -> Permanent:
    return Permanent(str(error), origin="third_party", cause=f"{vendor} rejected the token")


def rate_limited(vendor: str, delay_s: float) -> Outage:
    cause = f"{vendor}'s rate limit was reached"
    return Outage(cause, "third_party", cause, delay_s)


def failed(vendor: str, error: object) -> Outage:
    return Outage(str(error), "third_party", f"{vendor} responded with an error")


def unreachable(vendor: str, error: Exception) -> Outage:
    """The origin is unknown, because this node's network may be at fault."""
    return Outage(str(error) or "timed out", "unknown", f"{vendor} did not respond")


async def retry[T](hold: Hold, outage: Outage, attempt: Callable[[], Awaitable[T]]) -> T:
    """Report *outage*, repeat *attempt* for as long as it raises another, and return its result."""
    # `Hold.retrying` logs nothing. Only the cause is logged, because the error may quote a token.
    _logger.warning("retrying: %s", outage.cause, extra={"event_name": "resource.retrying", **log_context()})
    backoff_s = 1
    while True:
        # Another node would get the same response, and wouldn't know about a requested delay.
        hold.stays = outage.origin == "third_party"
        hold.retrying(str(outage), origin=outage.origin, cause=outage.cause)
        await asyncio.sleep(outage.delay or backoff_s)
        backoff_s = min(2 * backoff_s, RETRY_MAX_S)
        try:
            result = await attempt()
        except Outage as error:
            outage = error
        else:
            hold.stays = False
            hold.ready()
            return result
