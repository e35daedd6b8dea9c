"""
Decides when to retry after a server has rejected a websocket or a stream with an HTTP status.

    status 410 Gone             Permanent: the only status that declares itself so (RFC 9110, section 15.5.11).
    rate limit with a delay     RateLimited: retry after the delay, plus up to 10% jitter.
    rate limit without a delay  RateLimited: the agent chooses the delay. This covers 429 and 503.
    any other, even 401 to 404  Temporary: retry with backoff.

`retry_after` defines which headers and statuses indicate a rate limit.

Retrying does not fix a wrong URL. But a server also returns 404 during a deployment, 401 while its login service is
down, and 403 if it blocks this node's address. So these are ordinary failures: another node tries after `give_up_after`
failures, and a resource that no node can open is quarantined and shows the reason. If it failed permanently instead, it
would stay down until an operator noticed.
"""

from __future__ import annotations

from collections.abc import Callable
from shlex import quote

from pydrm.agent.handles.hold import Hold
from pydrm.errors import HandlerError, Permanent, Temporary
from pydrm.handlers.http.retry_after import OVERLOADED, requested_delay_s
from pydrm.system.clock import Clock, Random

GONE = 410
SPREAD = 0.1


class RateLimited(Temporary):
    """
    The server requested a cooldown of `delay` seconds, or of unspecified length if `delay` is None.

    Attributes:
        spares_others: Whether the cooldown may apply to this URL only, because one host may front many services.
    """

    spares_others = False


def rejection(status: int, header: Callable[[str], str], clock: Clock, random: Random) -> HandlerError:
    """Return the error for a response with *status*. *header* returns the value of a header, or ""."""
    message = f"refused with HTTP status {status}"
    if 300 <= status < 400:
        # Omit the redirect target, which may echo secrets from the request.
        message += ", a redirect, which is not followed"
    if status == GONE:
        return Permanent(f"{message}: permanently gone")
    return temporary(message, status, header, clock, random)


def temporary(message: str, status: int, header: Callable[[str], str], clock: Clock, random: Random) -> Temporary:
    """Return an error with *message*: RateLimited if the status and headers indicate a rate limit."""
    delay = requested_delay_s(status, header, wall=clock.wall())
    if delay is None:
        return Temporary(message)
    if not delay:
        failure = RateLimited(message)
        failure.spares_others = status in OVERLOADED
        return failure
    return RateLimited(f"{message}, retrying after {delay:g} s", delay=delay * (1 + SPREAD * random.random()))


def reported(failure: HandlerError, hold: Hold) -> HandlerError:
    """Return *failure*, which must be redacted, ready to be raised. Start a cooldown if it is a rate limit."""
    if isinstance(failure, Permanent) and hold.last_checkpoint is not None:
        remedy = f"pydrm checkpoint {quote(hold.resource.id)} --clear"
        failure.args = (f"{failure}; if its checkpoint is too old: {remedy}",)
    if isinstance(failure, RateLimited):
        if failure.delay is None:
            failure.delay = hold.refused(str(failure), spares_others=failure.spares_others)
        else:
            hold.hold_back(failure.delay, str(failure))
    return failure
