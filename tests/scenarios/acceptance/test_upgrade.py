"""Upgrades of real processes: node by node from each release since 0.11.0, and beside an older one."""

import time
from pathlib import Path

import pytest

from pydrm.core.decide.protocol import PROTOCOL
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.scenario import PATIENCE_S, Scenario, make_scenario
from tests.scenarios.compatibility.history import unpack_release
from tests.scenarios.compatibility.stored_cluster import LAST_OF_OLDER_PROTOCOL, RELEASES, ROLLING
from tests.support.waiting import wait_until

RESOURCES = 12
TOO_OLD = "is older than 0.11.0"

# Runs the release for a node that has a file NAME.old beside its configuration, and this version for the others.
LAUNCHER = """
import os, sys
from pathlib import Path
config = Path(sys.argv[2])
if config.with_suffix(".old").exists():
    old = "import sys; sys.path.insert(0, sys.argv.pop(1)); from pydrm.cli.main import main; sys.exit(main())"
    os.execv(sys.executable, [sys.executable, "-c", old, str(config.parent / "release"), *sys.argv[1:]])
from pydrm.cli.main import main
sys.exit(main())
"""


class Upgrade:
    def __init__(self, scenario: Scenario, directory: Path) -> None:
        self.scenario = scenario
        self._directory = directory

    def start(self, *names: str, old: bool = False) -> None:
        """Start each of *names* as the release or as this version, all of them in place of what runs there."""
        nodes = [self.scenario.cluster[name] for name in names]
        for node in nodes:
            if node.running:
                node.terminate()
        for node in nodes:
            if node.pid:
                assert node.wait(timeout_s=PATIENCE_S) == 0
            mark = self._directory / f"{node.name}.old"
            mark.touch() if old else mark.unlink(missing_ok=True)
        started_s = self.scenario.cluster.start(*names)
        self.scenario.settle("abc", started_s)
        self.scenario.cluster.wait_ready(*names)
        # Old and new nodes have the same state.
        assert len(self.scenario.agreed()) == RESOURCES

    def wait_told(self, at: str, beginning: str) -> None:
        """Wait until `pydrm upgrade` prints *beginning*. A node updates this status every second."""
        deadline_s = time.monotonic() + PATIENCE_S
        while not (response := self.scenario.cluster[at].cli("upgrade")).stdout.startswith(beginning):
            assert time.monotonic() < deadline_s, response


@pytest.mark.parametrize("release", ROLLING)
def test_release_is_upgraded_node_by_node_and_rolled_back(release: str, tmp_path: Path) -> None:
    unpack_release(release, tmp_path / "release")
    with make_scenario(
        tmp_path, resources=RESOURCES, program=(*CODE_AFTER_IMPORTS, LAUNCHER), even_after_s=None
    ) as scenario:
        upgrade = Upgrade(scenario, tmp_path)
        upgrade.start("a", "b", "c", old=True)
        for name in "abc":
            upgrade.start(name)

        upgrade.start("b", old=True)
        upgrade.start("a", "b", "c", old=True)
        upgrade.start("a", "b", "c")
        finished = scenario.cluster["b"].cli("upgrade", "finish")

        assert (finished.exit_code, finished.stdout) == (0, f"protocol {PROTOCOL} is active\n")
        assert [name for name in "abc" if TOO_OLD in scenario.cluster[name].log()] == []
        scenario.verify()


def test_older_protocol_can_be_rolled_back_until_the_upgrade_is_final(tmp_path: Path) -> None:
    unpack_release(LAST_OF_OLDER_PROTOCOL, tmp_path / "release")
    old = RELEASES[LAST_OF_OLDER_PROTOCOL]
    with make_scenario(
        tmp_path, resources=RESOURCES, program=(*CODE_AFTER_IMPORTS, LAUNCHER), even_after_s=None
    ) as scenario:
        upgrade = Upgrade(scenario, tmp_path)
        upgrade.start("a", "b", "c", old=True)
        upgrade.start("a", "b", "c")
        upgrade.wait_told(
            "a", f"protocol {old} is active\nprotocol {PROTOCOL} is pending: all nodes must have supported it"
        )
        upgrade.start("a", "b", "c", old=True)
        upgrade.start("a", "b", "c")

        finished_s = time.monotonic()
        finished = scenario.cluster["b"].cli("upgrade", "finish")
        scenario.agreed()

        assert (finished.exit_code, finished.stdout) == (0, f"protocol {PROTOCOL} is active\n")
        assert scenario.diary.ended(finished_s) == []
        scenario.verify()

        # Too late to go back.
        scenario.cluster["c"].terminate()
        scenario.cluster["c"].wait(timeout_s=PATIENCE_S)
        (tmp_path / "c.old").touch()
        scenario.cluster.start("c")
        assert scenario.cluster["c"].wait(timeout_s=PATIENCE_S) != 0
        assert "start a newer pydrm here" in scenario.cluster["c"].log_tail()


def test_node_reports_peers_of_0_10_2_only_while_they_run(tmp_path: Path) -> None:
    unpack_release("fe0f33a", tmp_path / "release")
    with make_scenario(
        tmp_path, resources=RESOURCES, program=(*CODE_AFTER_IMPORTS, LAUNCHER), even_after_s=None
    ) as scenario:
        upgrade, a, c = Upgrade(scenario, tmp_path), scenario.cluster["a"], scenario.cluster["c"]
        upgrade.start("a", "b", "c", old=True)

        upgrade.start("a")
        wait_until(lambda: f"the pydrm of b, c {TOO_OLD}" in a.status()["problem"])
        assert f"the pydrm of b, c {TOO_OLD}" in a.log()

        # Node c remains a voter, and last ran the old release.
        upgrade.start("b")
        wait_until(lambda: f"the pydrm of c {TOO_OLD}" in a.status()["problem"])
        c.kill()
        wait_until(lambda: TOO_OLD not in a.status()["problem"])
