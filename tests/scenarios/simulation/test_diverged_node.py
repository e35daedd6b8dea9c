"""Nodes whose states differ, and the remedies in "A node cannot trust its state" of docs/voters.md."""

from pathlib import Path

import pytest

from pydrm import Resource
from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.request import Request
from pydrm.core.commands.resources import AddResources
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from pydrm.engine.disk.recovery import recover
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.simulation.build import holding, leader

pytestmark = pytest.mark.plants_bug


@pytest.fixture(autouse=True)
def _frequent_digests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pydrm.engine.membership.divergence.DIGEST_INTERVAL", 16)


@pytest.mark.parametrize(("wrong", "discarded"), [(1, 1), (2, 0)], ids=["outvoted", "no majority"])
def test_only_an_outvoted_replica_discards_its_directory(wrong: int, discarded: int):
    with SimulatedReplicas(1, directories=True) as cluster:
        cluster.restart_after_s = 1.0
        cluster.run(8.0)
        cluster.add(Resource("kept", kind="held"), via="p1")
        cluster.run(1.0)
        cluster.operates = False
        for number, node in enumerate(list(cluster.nodes.values())[:wrong], 1):
            node.state.audit.digest += number
        cluster.run(20.0)

        assert any("cannot trust its state" in line for line in cluster.trace)
        assert sum("discarded an intact directory" in one for one in cluster.verify()) == discarded
        assert [list(node.state.records) for node in cluster.nodes.values()] == [["kept"]] * 3
        assert len({node.state.audit.digest for node in cluster.nodes.values()}) == 1


def diverge(cluster: SimulatedCluster, names: str, *, in_snapshot: bool = False) -> None:
    """Give each of these nodes a budget that no other has."""
    for name in names:
        apply(cluster.nodes[name].state, Request(SetBudget(name, 1.0)))
        cluster.nodes[name]._replica._storage.snapshotter._wanted = in_snapshot
    cluster.run(8.0)


def restart(cluster: SimulatedCluster, names: str) -> None:
    for name in names:
        cluster.kill(name)
        cluster.start(name)
    cluster.run(10.0)


def stopped(cluster: SimulatedCluster) -> str:
    return "".join(name for name, node in cluster.nodes.items() if node.failure is not None)


def holders(cluster: SimulatedCluster) -> list[int]:
    return list(map(len, cluster.third_party.held().values()))


def assert_healed(cluster: SimulatedCluster) -> None:
    assert (stopped(cluster), holders(cluster)) == ("", [1] * 3)
    for node in cluster.nodes.values():
        assert (node.manager.voters.names(), node.manager.budgets.list()) == ([*"abc"], [])


def test_outvoted_voter_with_a_wrong_snapshot_needs_a_replacement():
    cluster = holding(3)
    diverge(cluster, "c", in_snapshot=True)
    restart(cluster, "c")
    assert stopped(cluster) == "c"

    cluster.wipe("c")
    cluster.start("c")
    cluster.change_voters("replace", "c", via="a")
    cluster.run(10.0)

    assert_healed(cluster)


def test_without_a_majority_restarting_all_nodes_replays_the_log():
    cluster = holding(3)
    diverge(cluster, "bc")
    assert stopped(cluster) == "abc"

    restart(cluster, "abc")

    assert_healed(cluster)


@pytest.mark.parametrize("seed", [1, 3, 4])
def test_nodes_that_stop_again_are_recovered_from_one(seed: int):
    """With these seeds, the first node to stop is still waiting for its disk. Its digest must reach the others."""
    cluster = holding(3, seed=seed)
    diverge(cluster, "bc", in_snapshot=True)
    restart(cluster, "abc")
    assert stopped(cluster) == "abc"

    host = cluster.nodes["a"].host
    recover(Path("/data"), host.disk, lambda: "recovered", wall_s=host.clock.wall())
    for name in "bc":
        cluster.wipe(name)
    restart(cluster, "a")
    restart(cluster, "bc")
    for name in "bc":
        cluster.change_voters("add", name, via="a")
        cluster.run(3.0)

    assert_healed(cluster)


def test_a_tie_stops_no_node_until_the_missing_voter_decides(caplog: pytest.LogCaptureFixture):
    cluster = holding(3)
    wrong, down = sorted({*"abc"} - {leader(cluster)})
    cluster.stop(down)
    cluster.run(2.0)
    diverge(cluster, wrong)
    assert (stopped(cluster), holders(cluster)) == ("", [1] * 3)
    assert "the voters' states differ" in caplog.text

    restart(cluster, down)

    assert (stopped(cluster), holders(cluster)) == (wrong, [1] * 3)


@pytest.mark.parametrize(("error", "failing", "stops"), [(MemoryError, "c", "c"), (RecursionError, "abc", "")])
def test_an_error_in_a_decision_leaves_one_holder(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception], failing: str, stops: str
):
    cluster, row = holding(3), COMMANDS[AddResources]

    def decider(state: State, command: AddResources) -> object:
        if any(state is cluster.nodes[name].state for name in failing):
            raise error
        return row.decider(state, command)

    monkeypatch.setitem(COMMANDS, AddResources, row._replace(decider=decider))
    cluster.add(Resource("r0", kind="held", version=2), via="a", may_be_rejected=not stops)
    cluster.run(8.0)

    assert (stopped(cluster), holders(cluster)) == (stops, [1] * 3)
    assert cluster.verify() == []
