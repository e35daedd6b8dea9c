"""
A second process with a node's name may only end that node's lease early if it has locked the same directory.

Random runs have one process per node, so these scenarios find the planted faults instead.
"""

import pytest

from pydrm import Resource
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.plants import any_restart_ends_the_lease, copied_directory_counts_as_the_same

LEASE_S = 10.0


def start_holder(cluster):
    """Leave the resource open on w1, and w2 down."""
    cluster.kill("w2")
    cluster.run(2.0)
    cluster.add(Resource("r1", kind="held"), via="a")
    cluster.run(1.0)
    cluster.move("r1", "w1", via="a")
    cluster.run(1.0)
    assert holders(cluster) == [("w1", cluster.nodes["a"].manager.assignments()[0].token)]


def holders(cluster):
    return [(one.host.name, one.token) for one in cluster.third_party.holders("r1")]


def replace_partitioned_holder(*, copies_directory):
    """Start w1 again on another machine while the first process is only cut off. Return the violations."""
    with SimulatedCluster(1, nodes=1, workers=2, lease_ttl=LEASE_S) as cluster:
        start_holder(cluster)
        cluster.partition(["a", "w2"])
        cluster.wipe("w2")
        if copies_directory:
            cluster.restore("w2", cluster.nodes["w1"].host.disk.back_up())
        cluster.nodes["w2"].settings = {"node": "w1"}
        cluster.start("w2")
        cluster.run(2 * LEASE_S)
        assert [host for host, _ in holders(cluster)] in (["a"], ["w2"])
        return cluster.third_party.violations


def test_restart_on_the_same_directory_ends_the_lease():
    with SimulatedCluster(1, nodes=1, workers=2, lease_ttl=LEASE_S) as cluster:
        start_holder(cluster)
        [(_, token)] = holders(cluster)

        cluster.kill("w1")
        cluster.start("w1")
        cluster.run(LEASE_S / 2)

        assert [new > token for _, new in holders(cluster)] == [True]
        assert cluster.third_party.violations == []


@pytest.mark.parametrize("copies_directory", [False, True])
def test_process_on_another_machine_waits_for_the_lease(copies_directory):
    assert replace_partitioned_holder(copies_directory=copies_directory) == []


@pytest.mark.parametrize(
    ("plant", "copies_directory"), [(any_restart_ends_the_lease, False), (copied_directory_counts_as_the_same, True)]
)
def test_ending_the_lease_from_another_directory_gives_two_holders(plant, copies_directory, monkeypatch):
    plant(monkeypatch)

    violations = replace_partitioned_holder(copies_directory=copies_directory)

    assert any("r1 is held by w1" in violation for violation in violations)
