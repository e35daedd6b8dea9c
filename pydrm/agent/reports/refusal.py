"""Converts a rejection by the cluster into an exception for the caller."""

from __future__ import annotations

from pydrm.core.state.answers import Reason, Refused
from pydrm.errors import ClusterRefused, DrmError, Superseded, Unavailable


def error_of(refused: Refused, *, request: str = "the request") -> DrmError:
    """Return the exception for *refused*. *request* describes the request, in case its outcome is unknown."""
    message = f"the cluster rejected the request: {refused.detail or refused.reason.value}"
    match refused.reason:
        case Reason.SUPERSEDED:
            return Superseded(message, reason=refused.reason.value)
        case Reason.EXPIRED | Reason.FORGOTTEN:
            # An earlier attempt of the same request may have been applied before the node lost its lease.
            return Unavailable(f"this node lost its lease; it is unknown whether {request} took effect, so retry it")
        case Reason.NOT_FORMED if not refused.detail:
            return ClusterRefused("the cluster is not formed yet; `pydrm status` says why", reason=refused.reason.value)
        case reason:
            return ClusterRefused(message, reason=reason.value)
