"""A node with a full disk stops and reports why. It returns without data loss once there is space."""

import contextlib
from pathlib import Path

import pytest

from tests.scenarios.acceptance.acknowledged import Clients, Ledger
from tests.scenarios.acceptance.disk_image import mounted_image
from tests.scenarios.acceptance.scenario import Scenario, make_scenario
from tests.support.waiting import PATIENCE_S

WORK_S = 2.0


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_full_disk_stops_only_its_node(tmp_path: Path, role: str) -> None:
    with contextlib.ExitStack() as closing:
        images = {name: closing.enter_context(mounted_image(tmp_path, f"disk-{name}")) for name in "abc"}
        data_dirs = {name: image.mount_point / "data" for name, image in images.items()}
        scenario = closing.enter_context(make_scenario(tmp_path, resources=90, data_dirs=data_dirs))
        scenario.start_all()
        leader = scenario.cluster.leader()
        victim = leader if role == "leader" else scenario.others(leader)[0]
        ledger = Ledger()
        # The others are asked; what goes through them must go on.
        admins = {name: scenario.cluster.admins[name] for name in scenario.others(victim)}
        clients = Clients(ledger, admins, scenario.witness.url)
        lost = [stay.resource for stay in scenario.held_by(victim)]

        images[victim].fill()
        with clients.at_work():
            assert scenario.cluster[victim].wait(timeout_s=PATIENCE_S) == 1
            ended_s = max(stay.until_s for stay in scenario.witness.diary().stays(nodes=victim))
            scenario.wait_held(lost)
            before = ledger.acknowledged
            scenario.witness.watch(WORK_S)
            assert ledger.acknowledged > before

        assert [
            stay.resource for stay in scenario.diary.ended(ended_s, nodes=admins) if stay.resource in scenario.ids
        ] == []
        assert_it_says_that_there_is_no_room(scenario, victim)
        assert scenario.cluster[victim].cli("add", "-", stdin="{}").exit_code != 0

        # It does not come back while there is none, and does no harm by trying.
        scenario.cluster.start(victim)
        assert scenario.cluster[victim].wait(timeout_s=PATIENCE_S) == 1
        assert_it_says_that_there_is_no_room(scenario, victim)

        images[victim].free_space()
        started_s = scenario.cluster.start(victim)
        scenario.cluster.wait_ready(victim)
        present = scenario.agreed()
        assert set(scenario.ids) <= set(present)
        assert ledger.problems([id for id in present if id not in scenario.ids]) == []
        scenario.settle("abc", started_s, present)
        scenario.verify()


def assert_it_says_that_there_is_no_room(scenario: Scenario, name: str) -> None:
    errors = [line for line in scenario.cluster[name].log().splitlines() if " ERROR " in line]
    assert "No space left on device" in errors[-1]
    assert "Traceback" not in scenario.cluster[name].log()
