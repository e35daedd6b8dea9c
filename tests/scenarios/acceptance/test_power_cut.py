"""Simultaneous power loss on every node under load: only the data on disk survives."""

import random
from pathlib import Path

from tests.scenarios.acceptance.acknowledged import Clients, Ledger
from tests.scenarios.acceptance.disk_image import DiskImage, mounted_image
from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS
from tests.scenarios.acceptance.scenario import Scenario, make_scenario

WORK_S = 2.0

# pydrm on an operating system whose fdatasync does nothing.
WITHOUT_FDATASYNC = (
    *CODE_AFTER_IMPORTS,
    "import os, sys\nos.fdatasync = lambda descriptor: None\nfrom pydrm.cli.main import main\nsys.exit(main())",
)


def test_acknowledged_writes_survive_a_cluster_wide_power_loss(tmp_path: Path, rounds: range) -> None:
    """Each round starts from the previous round's disks, and every other power loss hits during startup."""
    rng = random.Random()
    with mounted_image(tmp_path) as image, make_scenario(tmp_path, resources=0, data_dirs=data_dirs(image)) as scenario:
        ledger = Ledger()
        clients = Clients(ledger, scenario.cluster.admins, scenario.witness.url)
        scenario.cluster.start()
        scenario.cluster.wait_ready()

        for _ in rounds:
            before = ledger.acknowledged
            cut_in_the_midst_of_work(scenario, image, clients)
            assert ledger.acknowledged > before

            scenario.cluster.start()
            scenario.witness.watch(rng.uniform(0.3, 1.5))
            cut(scenario, image)

            started_s = scenario.cluster.start()
            scenario.cluster.wait_ready()

            present = scenario.agreed()
            assert ledger.problems(present) == []
            scenario.settle("abc", started_s, present)
            scenario.verify()
            ledger.came_to_rest(present)


def test_power_loss_without_fdatasync_loses_acknowledged_writes(tmp_path: Path) -> None:
    """Negative control: the data directories are consistent but lack acknowledged writes."""
    with (
        mounted_image(tmp_path) as image,
        make_scenario(tmp_path, resources=0, data_dirs=data_dirs(image), program=WITHOUT_FDATASYNC) as scenario,
    ):
        ledger = Ledger()
        clients = Clients(ledger, scenario.cluster.admins, scenario.witness.url)
        scenario.cluster.start()
        scenario.cluster.wait_ready()
        # A start writes through what was there before it.
        for name in "abc":
            scenario.cluster[name].kill()
        scenario.cluster.start()
        scenario.cluster.wait_ready()

        cut_in_the_midst_of_work(scenario, image, clients)
        scenario.cluster.start()
        scenario.cluster.wait_ready()

        present = scenario.agreed()
        assert ledger.there
        assert [problem for problem in ledger.problems(present) if "is not there" in problem] != []


def data_dirs(image: DiskImage) -> dict[str, Path]:
    return {name: image.mount_point / name for name in "abc"}


def cut_in_the_midst_of_work(scenario: Scenario, image: DiskImage, clients: Clients) -> None:
    with clients.at_work():
        scenario.witness.watch(WORK_S)
        cut(scenario, image)


def cut(scenario: Scenario, image: DiskImage) -> None:
    """Freeze all nodes, capture the disk, and never resume them."""
    for name in "abc":
        scenario.cluster[name].freeze()
    for name in "abc":
        scenario.cluster[name].wait_frozen()
    image.cut_power()
    for name in "abc":
        scenario.cluster[name].kill()
    image.come_back()
