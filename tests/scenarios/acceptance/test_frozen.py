"""A frozen process cannot close anything, and its fencing tokens are stale when it resumes."""

from pathlib import Path

import pytest

from tests.scenarios.acceptance.scenario import make_scenario
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_node_frozen_past_its_lease_closes_everything_on_resume(tmp_path: Path, role: str) -> None:
    with make_scenario(tmp_path, resources=300) as scenario:
        scenario.start_all()
        leader = scenario.cluster.leader()
        victim = leader if role == "leader" else scenario.others(leader)[0]
        stale = scenario.held_by(victim)

        frozen_s = scenario.cluster[victim].freeze()
        lost = {stay.resource for stay in stale}
        assert scenario.witness.wait_until(
            lambda diary: {stay.resource for stay in diary.opened(frozen_s)} == lost, timeout_s=PATIENCE_S
        )
        thawed_s = scenario.cluster[victim].thaw()
        connections = {stay.connection for stay in stale}
        assert scenario.witness.wait_until(
            lambda diary: not connections & {stay.connection for stays in diary.held().values() for stay in stays},
            timeout_s=PATIENCE_S,
        )

        # Held again by others, under higher tokens.
        diary = scenario.diary
        fresh = {stay.resource: stay for stay in diary.opened(frozen_s, thawed_s)}
        for stay in stale:
            assert fresh[stay.resource].node != victim
            assert fresh[stay.resource].token > stay.token
        assert diary.ended(frozen_s, thawed_s) == []

        # It was the frozen one that had them twice. It closed all of them before it opened anything.
        closed_s = max(stay.until_s for stay in diary.stays(nodes=victim) if stay.connection in connections)
        assert {overlap.first.connection for overlap in diary.overlaps()} == connections
        assert [stay for stay in diary.opened(thawed_s, closed_s) if stay.node == victim] == []
        assert diary.tokens_out_of_order() == []
        if not scenario.cluster[victim].running:
            scenario.cluster.start(victim)
        scenario.settle("abc", thawed_s)
        assert diary.overlaps(since_s=closed_s) == []
