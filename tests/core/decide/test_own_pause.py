"""A second pause of a webhook that has paused itself."""

import pytest

from pydrm.core.commands.resources import PauseResources, ResumeResources
from tests.core.decide.events import subscribe
from tests.core.timed_cluster import timed_cluster


@pytest.mark.parametrize(("protocol", "by_app", "is_taken"), [(10, True, True), (10, False, False), (9, True, False)])
def test_only_the_app_takes_the_pause_over_since_protocol_10(protocol, by_app, is_taken):
    built = timed_cluster(3, protocol=protocol)
    subscribe(built, "r")
    built.apply(PauseResources(("r",), "gone", disabled=True))
    number = built.state.records["r"].suspension.number

    built.apply(PauseResources(("r",), "unpaid", by_app=by_app))

    record = built.state.records["r"]
    assert (record.is_self_paused, record.suspension.reason) == ((False, "unpaid") if is_taken else (True, "gone"))
    assert record.suspension.number == number


@pytest.mark.parametrize(("protocol", "is_own", "is_resumed"), [(10, True, True), (10, False, False), (9, False, True)])
def test_conditional_resume_only_ends_its_own_pause_since_protocol_10(protocol, is_own, is_resumed):
    built = timed_cluster(3, protocol=protocol)
    subscribe(built, "r")
    built.apply(PauseResources(("r",), "why", disabled=is_own))

    for _ in range(2):
        built.apply(ResumeResources(("r",), only_self_paused=True))
        assert (built.state.records["r"].suspension is None) == is_resumed
