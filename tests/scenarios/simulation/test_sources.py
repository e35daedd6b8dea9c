"""Sources in complete clusters: exactly one node fetches, and the resources match the newest accepted list."""

from typing import Any

import pytest

from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.faults import live
from pydrm.testing.simulation.listing import LIES, PASSING, STABLE, TAKEN
from tests.scenarios.simulation.build import CLUSTERS, TTL_S, leader


def fed(*, seed: int = 1) -> SimulatedCluster:
    """Return a settled cluster that holds all listed resources."""
    cluster = SimulatedCluster(seed, lease_ttl=TTL_S)
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    cluster.add(cluster.source(), via="a")
    cluster.run(2.0)
    assert set(STABLE) <= cluster.third_party.held().keys()
    return cluster


def fetcher(cluster: SimulatedCluster) -> str:
    """Return the holder with the newest token, because a frozen process still has its connection open."""
    newest = max(cluster.third_party.holders("customers"), key=lambda connection: connection.token)
    return str(newest.host.name)


def change(cluster: SimulatedCluster, id: str) -> int:
    """
    Put a new version of *id* in the list, or remove it if it is a transient entry that was listed. Return the serial
    number of the change.
    """
    listing = cluster.listing
    listing.serial += 1
    listing.past[id].append((listing.serial, id in STABLE or not listing.past[id][-1][1]))
    cluster.third_party.may_begin_anew(id)
    return listing.serial


def test_another_node_fetches_after_the_source_holder_dies() -> None:
    cluster = fed()
    first = fetcher(cluster)
    change(cluster, PASSING[0])
    cluster.kill(first)
    cluster.run(2 * TTL_S)

    assert fetcher(cluster) != first
    assert PASSING[0] in cluster.third_party.held()
    cluster.settle()
    assert cluster.verify() == []


@pytest.mark.parametrize("how", [*LIES, "down"])
def test_wrong_or_unavailable_list_moves_nothing(how: str) -> None:
    cluster = fed()
    moves = cluster.third_party.moves
    if how == "down":
        cluster.list_is_down()
    else:
        cluster.list_lies(how)
    # For less than what it takes until the source is opened anew for that.
    cluster.run(4.0)
    assert cluster.third_party.moves == moves
    cluster.settle()

    assert cluster.verify() == []


def test_app_resources_are_unaffected_by_the_list() -> None:
    cluster = fed()
    for id in TAKEN:
        cluster.take_from_list(id, via="b")
        change(cluster, id)
    cluster.run(2.0)
    for id in TAKEN:
        change(cluster, id)
    cluster.run(2.0)
    cluster.settle()

    assert cluster.verify() == []
    manager = cluster.nodes["c"].manager
    assert manager is not None
    assert [manager.get(id)["version"] for id in TAKEN] == ["of the app"] * len(TAKEN)  # type: ignore[index]


def test_resource_removed_by_the_app_returns_while_listed() -> None:
    cluster = fed()
    cluster.remove_from_under_list(STABLE[-1], via="b")
    cluster.run(2.0)
    cluster.settle()

    assert cluster.verify() == []
    assert STABLE[-1] in cluster.third_party.held()


def test_resource_removed_while_the_source_holder_is_partitioned_returns() -> None:
    """It finds a change in the list, and learns of the removal only together with the result of its own write."""
    cluster = fed()
    while (first := fetcher(cluster)) == (leading := leader(cluster)):
        cluster.stop(first)
        cluster.run(1.0)
        cluster.start(first)
        cluster.run(2.0)
    cluster.cut(leading, first)
    cluster.remove_from_under_list(STABLE[-1], via=leading)
    cluster.run(0.05)
    change(cluster, STABLE[0])
    cluster.run(0.6)
    cluster.join(leading, first)
    cluster.settle()

    assert cluster.verify() == []
    assert STABLE[-1] in cluster.third_party.held()


def test_resumed_node_with_a_stale_list_changes_nothing() -> None:
    """It was frozen after fetching, and another node has since applied a newer list."""
    cluster = fed()
    first = fetcher(cluster)
    cluster.list_is_late(0.2)
    change(cluster, STABLE[0])
    asked = cluster.listing.served
    while cluster.listing.served == asked:
        cluster.run(0.01)
    cluster.pause(first)
    cluster.list_works()
    newer = change(cluster, STABLE[0])
    cluster.run(3 * TTL_S)
    assert fetcher(cluster) != first
    cluster.resume(first)
    cluster.settle()

    assert cluster.verify() == []
    state = cluster.nodes[first].state
    assert state is not None
    manager = cluster.nodes[first].manager
    assert manager is not None
    assert manager.get(STABLE[0])["version"] == newer  # type: ignore[index]


@pytest.mark.parametrize("command", ["AddResources", "RemoveResources"])
def test_next_holder_completes_a_partly_applied_list(command: str) -> None:
    cluster = fed()
    change(cluster, PASSING[0])
    cluster.run(1.0)
    first = fetcher(cluster)
    node = cluster.nodes[first]
    assert node.manager is not None and node.manager._node is not None
    engine = node.manager._node.engine
    propose = engine.propose

    async def propose_and_die(said: Any, *, timeout: float) -> Any:
        response = await propose(said, timeout=timeout)
        if type(said).__name__ == command:
            cluster.kill(first)
        return response

    engine.propose = propose_and_die  # type: ignore[method-assign]
    change(cluster, PASSING[0])
    change(cluster, PASSING[1])
    cluster.run(1.0)
    assert not node.host.alive
    cluster.settle()

    assert cluster.verify() == []
    held = cluster.third_party.held()
    assert PASSING[0] not in held
    assert PASSING[1] in held


def test_sources_keep_invariants_under_random_faults() -> None:
    """
    Crashes, power losses, pauses, partitions, concurrent changes by the app, and an unreliable list.

    `tox -e simulation` runs more seeds.
    """
    run = live(0, profile="sources")

    assert run.violations == [], "python -m pydrm.testing.simulate --seeds 0 --profile sources --trace"
