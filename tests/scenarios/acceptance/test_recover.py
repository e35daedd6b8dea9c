"""Two of three voters are lost with their disks, and the third recovers from its own data."""

from pathlib import Path

from pydrm.testing.processes.node import run_cli
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, make_scenario
from tests.support.waiting import PATIENCE_S

RESOURCES = 30


def test_recovery_from_one_of_three_restores_resources_and_voters(tmp_path: Path) -> None:
    with make_scenario(tmp_path, resources=RESOURCES, listed=False) as scenario:
        started_s = scenario.cluster.start()
        scenario.cluster.wait_ready()
        assert scenario.add(scenario.ids, at="a").exit_code == 0
        scenario.settle("abc", started_s)
        highest = max(stay.token for [stay] in scenario.diary.held().values())
        c = scenario.cluster["c"]
        data_dir = str(c.data_dir)

        for name in "ab":
            scenario.cluster[name].kill()
            scenario.cluster[name].wipe()
        in_use = run_cli("recover", "--force-new-cluster", data_dir)
        assert in_use.exit_code == 7
        assert f"in use by process {c.pid}" in in_use.stderr
        c.kill()
        assert run_cli("recover", data_dir).exit_code == 2
        recovered = run_cli("recover", "--force-new-cluster", data_dir)
        assert recovered.exit_code == 0, recovered.stderr
        assert run_cli("snapshot", data_dir).exit_code == 0
        assert run_cli("wal", "verify", data_dir).exit_code == 0

        restarted_s = c.start()
        scenario.settle("c", restarted_s)
        held = [stay for [stay] in scenario.diary.held().values()]
        assert len(held) == RESOURCES
        assert min(stay.token for stay in held) > highest
        assert min(stay.from_s for stay in held) - restarted_s >= LEASE_TTL_S

        started_s = scenario.cluster.start("a", "b")
        scenario.settle("abc", started_s)
        for name in "ab":
            added = c.cli("nodes", "add", name, timeout_s=PATIENCE_S)
            assert added.exit_code == 0, added.stderr
        killed_s = c.kill()
        scenario.settle("ab", killed_s)
        scenario.verify()
