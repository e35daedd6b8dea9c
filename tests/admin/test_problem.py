import pytest

from pydrm.admin.requests.problem import Problem, problem_of
from pydrm.errors import (
    ClusterRefused,
    ConfigurationError,
    DiskFailed,
    DrmError,
    InvalidResource,
    Unavailable,
)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (
            InvalidResource("is missing", resource="r1", field="url"),
            Problem(400, "invalid", "resource 'r1', field 'url': is missing", resource="r1", field="url"),
        ),
        (
            ConfigurationError("must be seconds", field="timeout"),
            Problem(400, "invalid", "timeout: must be seconds", field="timeout"),
        ),
        (ClusterRefused("no r1", reason="not-found"), Problem(404, "not-found", "no r1")),
        (ClusterRefused("is being moved", reason="stale"), Problem(409, "stale", "is being moved")),
        (DiskFailed("I/O error"), Problem(500, "failed", "I/O error")),
    ],
)
def test_each_error_maps_to_a_status_and_a_reason(error: DrmError, expected: Problem) -> None:
    """Programs read the status and the reason, people the sentence; both get the field."""
    assert problem_of(error, has_majority=True) == expected


def test_unavailable_distinguishes_no_quorum_from_a_timeout() -> None:
    """Without quorum an operator must act. After a timeout, a retry is enough."""
    error = Unavailable("gave up after 10 s")

    assert problem_of(error, has_majority=False) == Problem(503, "no-majority", "gave up after 10 s")
    assert problem_of(error, has_majority=True) == Problem(503, "timeout", "gave up after 10 s")
