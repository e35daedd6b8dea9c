"""
Error responses of the admin API.

| reason | status | what the client can do |
|---|---|---|
| invalid | 400 | correct `field` |
| unauthorized | 401 | present a token or a certificate |
| forbidden | 403 | address the node by an IP address, localhost or its configured name |
| read-only | 403 | present a token with full access |
| not-found | 404 | |
| request-timeout | 408 | send the body without stalling |
| any other reason of `ClusterRefused` | 409 | |
| too-large | 413 | send a smaller request |
| wrong-type | 415 | send application/json or application/x-ndjson |
| failed | 500 | check the node's logs |
| no-majority, timeout | 503 | retry the request; it may have taken effect |
| unsent | 503 | retry the request; nothing was sent |
"""

import attrs

from pydrm.errors import ClusterRefused, ConfigurationError, DrmError, InvalidResource, Unavailable

__all__ = ["Problem", "problem_of"]


@attrs.frozen
class Problem:
    """
    The status and body of an error response.

    Attributes:
        status: The HTTP status.
        reason: A machine-readable error code.
        error: A human-readable message.
        resource, field: The resource and the field at fault, or "".
    """

    status: int
    reason: str
    error: str
    resource: str = ""
    field: str = ""


def problem_of(error: DrmError, *, has_majority: bool) -> Problem:
    """
    Return the error response for a request that raised *error*.

    Args:
        has_majority: Whether the node currently has quorum. Distinguishes a slow cluster from a loss of quorum.
    """
    match error:
        case InvalidResource():
            return Problem(400, "invalid", str(error), resource=error.resource, field=error.field)
        case ConfigurationError():
            return Problem(400, "invalid", str(error), field=error.field)
        case ClusterRefused():
            return Problem(404 if error.reason == "not-found" else 409, error.reason, str(error))
        case Unavailable() if error.unsent:
            return Problem(503, "unsent", str(error))
        case Unavailable():
            return Problem(503, "timeout" if has_majority else "no-majority", str(error))
        case _:
            return Problem(500, "failed", str(error))
