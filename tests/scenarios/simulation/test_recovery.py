"""Permanent loss of quorum: the survivors continue as a new cluster, and nothing is held twice."""

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from pydrm import Resource
from pydrm.engine.disk.recovery import Recovered, recover
from pydrm.engine.links.frames import Hello
from pydrm.engine.links.other_clusters import OtherClusters
from pydrm.system.clock import SystemClock
from pydrm.testing.simulation import SimulatedCluster

TTL_S = 2.0
RESOURCES = 9


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """Return a settled cluster of a, b and c with 9 resources."""
    with SimulatedCluster(1, lease_ttl=TTL_S) as made:
        made.run(2.0)
        for number in range(RESOURCES):
            made.add(Resource(f"r{number}", kind="held"), via="a")
        made.run(1.0)
        assert len(made.third_party.held()) == RESOURCES
        yield made


def recover_on(cluster: SimulatedCluster, name: str, *, longest_lease_s: float = 0.0, seed: int = 7) -> Recovered:
    random = Random(seed)
    for node in cluster.nodes.values():
        node.is_out = False  # what it has forgotten it had promised to another cluster
    # Positions that only the lost majority knew of are lost with it.
    for id in cluster.acknowledged:
        cluster.third_party.may_begin_anew(id)
    host = cluster.nodes[name].host
    return recover(
        Path("/data"),
        host.disk,
        lambda: f"{random.getrandbits(64):016x}",
        wall_s=host.clock.wall(),
        longest_lease_s=longest_lease_s,
    )


def opened(cluster: SimulatedCluster) -> list[float]:
    """When something was opened."""
    return [float(line.split()[0]) for line in cluster.trace if " opens " in line]


def tokens(cluster: SimulatedCluster) -> list[int]:
    return [connection.token for connections in cluster.third_party.held().values() for connection in connections]


def voters(cluster: SimulatedCluster, name: str) -> list[str]:
    state = cluster.nodes[name].state
    assert state is not None
    assert state.settings is not None
    return [voter.name for voter in state.settings.voters]


def held_on(cluster: SimulatedCluster, name: str) -> int:
    host = cluster.nodes[name].host
    return sum(connection.host is host for held in cluster.third_party.held().values() for connection in held)


def lose(cluster: SimulatedCluster, *names: str) -> None:
    for name in names:
        cluster.power_cut(name)
        cluster.wipe(name)


def test_recovery_from_one_of_three_reassigns_after_one_lease_and_others_rejoin(cluster: SimulatedCluster):
    """
    The survivor first holds everything under higher tokens. Then the others rejoin as voters and take their share.
    """
    highest = max(tokens(cluster))
    lose(cluster, "a", "b")
    cluster.run(1.0)
    cluster.kill("c")

    done = recover_on(cluster, "c")
    cluster.start("c")
    started = cluster.scheduler.now
    before = len(opened(cluster))
    cluster.run(TTL_S)
    assert len(opened(cluster)) == before
    cluster.run(TTL_S)

    assert done.lost_voters == ("a", "b")
    assert held_on(cluster, "c") == RESOURCES
    assert min(opened(cluster)[before:]) - started > TTL_S
    assert min(tokens(cluster)) > highest + 2**24 - 100
    assert voters(cluster, "c") == ["c"]

    for name in "ab":
        cluster.start(name)
    cluster.run(2.0)
    assert [held_on(cluster, name) for name in "abc"] == [3, 3, 3]
    for name in "ab":
        cluster.change_voters("add", name, via="c")
        cluster.run(2.0)
    assert voters(cluster, "c") == ["a", "b", "c"]
    cluster.kill("c")
    cluster.run(2 * TTL_S)

    assert len(cluster.third_party.held()) == RESOURCES
    cluster.settle()
    assert cluster.verify() == []


def test_status_explains_the_recovery_wait(cluster: SimulatedCluster):
    """Shown on every node that knows of the recovery, and only while it lasts."""
    lose(cluster, "a", "b")
    cluster.kill("c")
    recover_on(cluster, "c")

    cluster.start("c")
    cluster.run(1.0)
    cluster.start("a")
    cluster.run(0.7)
    problems = {name: cluster.nodes[name].manager.status()["problem"] for name in "ac"}
    assert held_on(cluster, "c") == 0
    cluster.run(TTL_S)

    assert problems["c"].startswith(
        "recovered as a new cluster: no resource gets a holder or is moved until c has led for 2 s; no action is needed"
    )
    assert "recovered as a new cluster" in problems["a"]
    assert held_on(cluster, "c") + held_on(cluster, "a") == RESOURCES
    assert not any("recovered" in cluster.nodes[name].manager.status()["problem"] for name in "ac")


def test_partitioned_old_node_is_rejected(cluster: SimulatedCluster):
    """Its lease expired long ago, and it belongs to the old cluster. It can join after its disk is wiped."""
    cluster.partition("ab", "c")
    cluster.run(2.0)
    cluster.add(Resource("lost", kind="held"), via="a")
    cluster.run(1.0)
    assert "lost" in cluster.acknowledged
    lose(cluster, "a")
    cluster.pause("b")
    cluster.run(2.0)
    cluster.kill("c")

    done = recover_on(cluster, "c")
    cluster.heal()
    cluster.start("c")
    cluster.run(1.0)
    cluster.resume("b")
    cluster.run(2 * TTL_S)

    assert held_on(cluster, "c") == RESOURCES
    assert held_on(cluster, "b") == 0
    problem = cluster.nodes["c"].manager.status()["problem"]
    assert done.former_id in problem
    assert done.cluster_id in problem
    assert "another cluster of the same name" in problem

    # What only they had is lost: that is what recovering means.
    del cluster.acknowledged["lost"]
    cluster.wipe("b")
    cluster.nodes["b"].is_out = False  # what it forgot was of the old cluster
    cluster.settle()
    assert [held_on(cluster, name) for name in "abc"] == [3, 3, 3]
    assert cluster.verify() == []


def recover_c(cluster: SimulatedCluster) -> None:
    """Cut the power of all voters, and start c as a new cluster."""
    for name in "abc":
        cluster.power_cut(name)
    recover_on(cluster, "c")
    cluster.start("c")
    cluster.run(0.5)


def failures(cluster: SimulatedCluster) -> dict[str, str]:
    return {name: str(node.failure) for name, node in cluster.nodes.items() if node.failure is not None}


def test_voter_change_through_a_starting_node_waits_until_it_has_joined(cluster: SimulatedCluster):
    """After a recovery, a returning node waits until the lease of its former process has expired."""
    recover_c(cluster)
    for name in "ab":
        cluster.wipe(name)
        cluster.start(name)
    cluster.run(0.5)
    assert not cluster.nodes["b"].manager.status()["lease"]["valid"]

    cluster.change_voters("add", "a", via="b")
    cluster.run(TTL_S)

    assert any(line.endswith("add voter a: done") for line in cluster.trace)


def test_old_voters_that_boot_after_a_recovery_exit(cluster: SimulatedCluster):
    recover_c(cluster)

    for name in "ab":
        cluster.start(name)
    cluster.run(2 * TTL_S)

    assert failures(cluster).keys() == {"a", "b"}
    assert "c belongs to the new one. To join it, move this node's data_dir aside" in failures(cluster)["a"]
    assert held_on(cluster, "c") == RESOURCES
    assert cluster.verify() == []


def test_old_voters_that_have_exited_stay_down_while_the_recovered_node_restarts(cluster: SimulatedCluster):
    """A service manager restarts them in a loop, so they would find only each other."""
    recover_c(cluster)
    for name in "ab":
        cluster.start(name)
    cluster.run(2 * TTL_S)

    cluster.kill("c")
    for name in "ab":
        cluster.start(name)
    cluster.run(2 * TTL_S)

    assert cluster.third_party.held() == {}
    assert "/data/replaced keeps this node from starting: `pydrm recover` has" in failures(cluster)["a"]


def test_voter_of_the_first_cluster_exits_after_a_second_recovery_from_another_node(cluster: SimulatedCluster):
    recover_c(cluster)
    cluster.wipe("b")
    cluster.nodes["b"].is_out = False
    cluster.start("b")
    cluster.run(1.0)
    cluster.change_voters("add", "b", via="c")
    cluster.run(1.0)
    for name in "bc":
        cluster.power_cut(name)
    recover_on(cluster, "b", seed=8)

    for name in "ba":
        cluster.start(name)
        cluster.run(1.0)

    assert failures(cluster).keys() == {"a"}


def test_mistaken_recovery_stops_only_voters_that_restart_and_can_be_undone():
    """The undo follows the message. A worker has no vote, so its exit would end no cluster."""
    with SimulatedCluster(1, workers=1) as cluster:
        cluster.run(2.0)
        cluster.kill("c")
        recover_on(cluster, "c")
        cluster.start("c")
        cluster.add(Resource("later", kind="held"), via="a")
        cluster.kill("w1")
        cluster.start("w1")
        cluster.run(1.0)
        assert failures(cluster) == {}

        cluster.kill("a")
        cluster.start("a")
        cluster.run(0.5)
        assert failures(cluster).keys() == {"a"}
        assert "undo it: stop c and the rest of the new cluster, reset any fencing tokens" in failures(cluster)["a"]
        assert "delete the file 'replaced' in this node's data_dir" in failures(cluster)["a"]

        cluster.wipe("c")
        cluster.nodes["a"].host.disk.remove(Path("/data/replaced"))
        cluster.start("a")
        cluster.settle()
        assert ([*cluster.third_party.held()], cluster.verify()) == (["later"], [])


def test_recovered_copy_that_dials_a_starting_voter_does_not_stop_it():
    """A drill runs at its own address, and production never dials that."""
    mine = Hello(
        1, "orders", "a", "voter", "id-a", "orders-1", 1, "n", "a:1", (), members=(("a", "id-a"), ("c", "id-c"))
    )
    copy = replace(mine, node="c", cluster_id="orders-2", replaces=("orders-1",))
    others = OtherClusters(SystemClock())

    others.rejected(mine, copy, "another cluster", dialled=False)
    others.rejected(mine, replace(copy, replaces=()), "another cluster", dialled=True)
    assert others.recovery() is None

    others.rejected(mine, copy, "another cluster", dialled=True)
    assert others.recovery() is not None


def recovered_while_the_lease_of_another_runs(cluster: SimulatedCluster) -> None:
    """
    c does not know that its resources were reassigned, and one of the new holders is still active when c recovers.
    """
    cluster.partition("ab", "c")
    cluster.run(2 * TTL_S)
    assert held_on(cluster, "c") == 0
    assert held_on(cluster, "a") + held_on(cluster, "b") == RESOURCES
    cluster.kill("c")
    lose(cluster, "a")
    assert held_on(cluster, "b") in (4, 5)
    recover_on(cluster, "c")
    cluster.start("c")
    cluster.run(3 * TTL_S)


def test_resources_taken_over_by_lost_nodes_are_not_held_twice(cluster: SimulatedCluster):
    recovered_while_the_lease_of_another_runs(cluster)

    assert held_on(cluster, "c") == RESOURCES
    assert cluster.verify() == []


def test_immediate_assignment_would_hold_resources_twice(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch):
    """Negative control: the previous scenario without the wait."""
    monkeypatch.setattr("pydrm.core.decide.placement.placement._recovers", lambda state: False)

    recovered_while_the_lease_of_another_runs(cluster)

    assert any("is held by b" in wrong and "and c" in wrong for wrong in cluster.verify())


@pytest.mark.parametrize("named", [True, False])
def test_recovery_waits_for_an_explicitly_given_longer_lease(cluster: SimulatedCluster, named: bool):
    """lease_ttl was raised while c was partitioned, so b, which c cannot reach, keeps its resources that long."""
    cluster.partition("ab", "c")
    cluster.run(2 * TTL_S)
    manager, app = cluster.nodes["a"].manager, cluster.nodes["a"].host.app
    assert manager is not None
    app.call_soon(lambda: app.create_task(manager.settings.set(lease_ttl=10 * TTL_S)))
    cluster.run(TTL_S)
    cluster.kill("c")
    lose(cluster, "a")

    recover_on(cluster, "c", longest_lease_s=10 * TTL_S if named else 0.0)
    cluster.start("c")
    cluster.run(12 * TTL_S)

    assert held_on(cluster, "c") == RESOURCES
    held_twice = any("is held by b" in wrong and "and c" in wrong for wrong in cluster.verify())
    assert held_twice is not named


def test_a_restart_in_the_middle_of_a_recovery_does_not_shorten_it(cluster: SimulatedCluster):
    """The wait is measured from when the leader was elected."""
    lose(cluster, "a", "b")
    cluster.kill("c")
    recover_on(cluster, "c")
    before = len(opened(cluster))

    for _ in range(3):
        cluster.start("c")
        cluster.run(TTL_S - 0.2)
        cluster.kill("c")
    cluster.start("c")
    cluster.run(TTL_S)
    assert len(opened(cluster)) == before
    cluster.run(TTL_S)

    assert held_on(cluster, "c") == RESOURCES
    assert cluster.verify() == []
