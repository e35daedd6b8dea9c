"""
Edited configurations and recoveries beside nodes of 0.10.2, which knows neither rule.

`verify` compares the digests of all nodes at each index.
"""

from pathlib import Path

import pytest

from pydrm.engine import resource_of
from pydrm.engine.disk.recovery import recover
from tests.scenarios.simulation.releases import CURRENT, MixedCluster, Release

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return Release("fe0f33a", tmp_path_factory.mktemp("release"))


def configured(version: int) -> dict[str, object]:
    return {"resources": [{"id": f"r{number}", "kind": "held", "version": version} for number in range(6)]}


def versions(cluster: MixedCluster) -> set[object]:
    return {
        resource_of(record.definition)["version"] for state in cluster._states() for record in state.records.values()
    }


def test_edit_applies_after_the_last_upgrade_and_outlasts_a_rollback(release: Release):
    with MixedCluster(release, 1, settings=configured(1)) as cluster:
        cluster.run(3.0)
        seen = []

        for name, version in [*((name, CURRENT) for name in "abc"), *((name, release.version) for name in "abc")]:
            cluster.nodes[name].settings = configured(2 if version is CURRENT else 1)
            cluster.replace(name, version)
            seen.append(versions(cluster))
        cluster.settle()

        assert seen == [{1}, {1}, {2}, {2}, {2}, {2}]
        assert cluster.verify() == []


def test_older_nodes_join_a_recovered_cluster_and_open_its_directory(release: Release):
    with MixedCluster(release, 1, settings=configured(1)) as cluster:
        cluster.run(3.0)
        for name in "abc":
            cluster.power_cut(name)
        for number in range(6):
            cluster.third_party.may_begin_anew(f"r{number}")
        host = cluster.nodes["c"].host
        recover(Path("/data"), host.disk, host.new_id, wall_s=host.clock.wall())

        cluster.start("c", CURRENT)
        for name in "ab":
            cluster.wipe(name)
            cluster.nodes[name].is_out = False
        cluster.settle()
        cluster.replace("c", release.version)
        cluster.settle()

        assert len(cluster.third_party.held()) == 6
        assert cluster.verify() == []
