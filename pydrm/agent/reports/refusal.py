"""
`error_of`: turns a refusal of the cluster into the error that the caller gets.
"""

from __future__ import annotations

from pydrm.core.state.answers import Reason, Refused
from pydrm.errors import ClusterRefused, DrmError, Superseded, Unavailable


def error_of(refused: Refused, *, request: str = "the request") -> DrmError:
    """Return the error for *refused*. *request* names in words the request that may have taken effect all the same."""
    message = f"the cluster refused: {refused.detail or refused.reason.value}"
    match refused.reason:
        case Reason.SUPERSEDED:
            return Superseded(message, reason=refused.reason.value)
        case Reason.EXPIRED | Reason.FORGOTTEN:
            # An earlier try of the same request may have been applied before the node lost its lease.
            return Unavailable(
                f"this node lost its lease meanwhile; whether {request} took effect is unknown: repeat it"
            )
        case reason:
            return ClusterRefused(message, reason=reason.value)
