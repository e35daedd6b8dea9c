"""A rejection becomes `ClusterRefused` only if it proves that the request changed nothing."""

import pytest

from pydrm.agent.reports.rejection import error_of
from pydrm.core.state.responses import Reason, Rejected
from pydrm.errors import ClusterRefused, Unavailable

UNKNOWN = [Reason.EXPIRED, Reason.FORGOTTEN]


@pytest.mark.parametrize("reason", UNKNOWN)
def test_rejection_of_a_possible_retry_is_an_unknown_outcome(reason: Reason):
    """An earlier attempt may have been applied, and the cluster no longer has its response."""
    error = error_of(Rejected(reason), request="adding it")

    assert isinstance(error, Unavailable)
    assert not error.unsent
    assert "it is unknown whether adding it took effect" in str(error)


@pytest.mark.parametrize("reason", [reason for reason in Reason if reason not in UNKNOWN])
def test_any_other_rejection_is_definite(reason: Reason):
    error = error_of(Rejected(reason))

    assert isinstance(error, ClusterRefused)
    assert error.reason == reason.value
