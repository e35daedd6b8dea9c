"""Converts a rejection by the cluster into an exception for the caller."""

from pydrm.core.state.responses import Reason, Rejected
from pydrm.errors import ClusterRefused, DrmError, Superseded, Unavailable
from pydrm.text.wording import reworded


def error_of(rejected: Rejected, *, request: str = "the request") -> DrmError:
    """Return the exception for *rejected*. *request* describes the request, in case its outcome is unknown."""
    message = f"the cluster rejected the request: {reworded(rejected.detail) or rejected.reason.value}"
    match rejected.reason:
        case Reason.SUPERSEDED:
            return Superseded(message, reason=rejected.reason.value)
        case Reason.EXPIRED | Reason.FORGOTTEN:
            # An earlier attempt of the same request may have been applied before the node lost its lease.
            return Unavailable(f"this node lost its lease; it is unknown whether {request} took effect, so retry it")
        case Reason.NOT_FORMED if not rejected.detail:
            return ClusterRefused(
                "the cluster is not formed yet; `pydrm status` says why", reason=rejected.reason.value
            )
        case reason:
            return ClusterRefused(message, reason=reason.value)
