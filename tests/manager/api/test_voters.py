"""`drm.voters`, on simulated clusters."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from pydrm.core.commands.request import Command
from pydrm.engine import Engine
from pydrm.errors import ClusterRefused, DrmError
from pydrm.manager.manager import ResourceManager
from pydrm.system.clock import Clock
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import leader

pytestmark = pytest.mark.pure


def ask(cluster: SimulatedCluster, name: str, request: Callable[[ResourceManager], Awaitable[None]]) -> str:
    """Make a request on node *name*; return "done", or its error."""
    node = cluster.nodes[name]
    responses: list[str] = []

    async def asked() -> None:
        assert node.manager is not None
        try:
            await request(node.manager)
            responses.append("done")
        except DrmError as error:
            reason = error.reason if isinstance(error, ClusterRefused) else type(error).__name__
            responses.append(f"{reason}: {error}")

    node.host.app.call_soon(lambda: node.host.app.create_task(asked()))
    while not responses:
        cluster.run(0.25)
    cluster.run(0.5)  # the other nodes apply it too
    return responses[0]


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(5, nodes=3, workers=1) as made:
        made.run(3.0)
        yield made


def voters(cluster: SimulatedCluster, name: str) -> list[str]:
    manager = cluster.nodes[name].manager
    assert manager is not None
    return manager.voters.names()


@pytest.mark.slow
def test_voter_is_removed_and_added_back(cluster: SimulatedCluster):
    assert ask(cluster, "a", lambda drm: drm.voters.remove("c")) == "done"
    assert voters(cluster, "b") == ["a", "b"]

    assert ask(cluster, "b", lambda drm: drm.voters.add("c")) == "done"
    assert voters(cluster, "c") == ["a", "b", "c"]
    assert cluster.verify() == []


@pytest.mark.slow
def test_adding_a_voter_again_changes_nothing(cluster: SimulatedCluster):
    """An app that got no answer may repeat the call."""
    assert ask(cluster, "a", lambda drm: drm.voters.add("c")) == "done"
    assert voters(cluster, "a") == ["a", "b", "c"]


@pytest.mark.slow
def test_adding_a_voter_that_has_lost_its_data_advises_a_replacement(cluster: SimulatedCluster):
    cluster.wipe("c")
    assert ask(cluster, "a", lambda drm: drm.voters.add("c")) == "done"  # as far as a knows, it is only down
    cluster.start("c")
    cluster.run(3.0)

    response = ask(cluster, "a", lambda drm: drm.voters.add("c"))

    assert response.startswith("conflict: ")
    assert response.endswith("pydrm nodes replace c")


@pytest.mark.slow
def test_adding_a_replaced_voter_succeeds_on_a_node_that_has_not_met_it_again(cluster: SimulatedCluster):
    cluster.wipe("c")
    cluster.start("c")
    cluster.run(3.0)
    cluster.partition(["a", "b", "c"], ["a", "b", "w1"])
    assert ask(cluster, "a", lambda drm: drm.voters.replace("c")) == "done"

    assert ask(cluster, "w1", lambda drm: drm.voters.add("c")) == "done"


@pytest.mark.slow
def test_a_node_that_does_not_run_gets_no_vote(cluster: SimulatedCluster):
    """The error tells how to start it."""
    response = ask(cluster, "a", lambda drm: drm.voters.add("d"))

    assert response.startswith("not-found: d is not connected to a: start it, with the same cluster")


@pytest.mark.slow
def test_a_worker_gets_no_vote(cluster: SimulatedCluster):
    """It may have no data directory, and would forget how it voted."""
    response = ask(cluster, "a", lambda drm: drm.voters.add("w1"))

    assert response.startswith("conflict: w1 is a worker")


@pytest.mark.slow
def test_a_node_without_a_vote_cannot_lose_one(cluster: SimulatedCluster):
    response = ask(cluster, "a", lambda drm: drm.voters.remove("w1"))

    assert response == "not-found: w1 is not a voter; the voters are a, b, c"


@pytest.mark.slow
def test_a_worker_that_has_left_is_forgotten_rather_than_removed(cluster: SimulatedCluster):
    cluster.kill("w1")
    cluster.run(5.0)

    response = ask(cluster, "a", lambda drm: drm.voters.remove("w1"))

    assert response.endswith("To drop a worker that has left: pydrm nodes forget w1")


def test_last_voter_cannot_be_removed():
    with SimulatedCluster(5, nodes=1) as cluster:
        cluster.run(2.0)

        response = ask(cluster, "a", lambda drm: drm.voters.remove("a"))

    assert response == "invalid: the cluster rejected the request: a is the last voter"


@pytest.mark.slow
def test_nothing_changes_without_quorum(cluster: SimulatedCluster):
    cluster.kill("b")
    cluster.kill("c")

    response = ask(cluster, "a", lambda drm: drm.voters.remove("c"))

    assert response.startswith("Unavailable")
    assert cluster.nodes["a"].manager._node.engine.status().voters == ("a", "b", "c")


@pytest.mark.slow
@pytest.mark.parametrize(("dead_s", "why"), [(0.1, "unreachable"), (5.0, "down")])
def test_a_vote_that_the_quorum_needs_is_kept(cluster: SimulatedCluster, dead_s: float, why: str):
    """c is dead, and the operator types b. The lease of c may still be valid."""
    victim = next(name for name in "cb" if name != leader(cluster))
    other = "b" if victim == "c" else "c"
    cluster.kill(victim)
    cluster.run(dead_s)

    assert ask(cluster, "a", lambda drm: drm.voters.replace(other)) == "done"
    response = ask(cluster, "a", lambda drm: drm.voters.remove(other))

    assert response.startswith(f"conflict: {other} keeps its vote, because quorum would be lost")
    assert f"{victim} is {why}" in response
    assert ask(cluster, "a", lambda drm: drm.voters.remove(victim)) == "done"
    assert voters(cluster, "a") == ["a", other]


@pytest.mark.slow
def test_a_removal_without_quorum_is_not_committed_by_the_voter_that_returns(cluster: SimulatedCluster):
    cluster.kill("b")
    cluster.kill("c")
    cluster.run(3.0)

    response = ask(cluster, "a", lambda drm: drm.voters.remove("c", timeout=1))
    assert response.startswith("Unavailable: no quorum, so the removal of c was not proposed")
    cluster.change_voters("remove", "c", via="a")
    cluster.run(0.5)
    cluster.start("c")
    cluster.run(10.0)

    assert voters(cluster, "a") == ["a", "b", "c"]


@pytest.mark.slow
def test_the_error_after_a_committed_removal_says_that_it_is_done(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
):
    """The quorum is lost between the commit and its confirmation."""
    prove = Engine._prove

    async def prove_without_quorum(engine: Engine, command: Command, deadline: float) -> None:
        cluster.partition(["a"], ["b", "c", "w1"])
        await prove(engine, command, deadline)

    monkeypatch.setattr(Engine, "_prove", prove_without_quorum)

    response = ask(cluster, "a", lambda drm: drm.voters.remove("c", timeout=5))

    assert response.startswith("Unavailable: c is removed from the voters, but")
    assert voters(cluster, "a") == ["a", "b"]


@pytest.mark.slow
def test_two_changes_at_the_same_time_both_take_effect(cluster: SimulatedCluster):
    """The slower one is refused, and made again from the new list."""
    for via, name in (("a", "b"), ("c", "b")):
        cluster.change_voters("remove", name, via=via)
    cluster.change_voters("add", "b", via="w1")
    cluster.run(15.0)
    cluster.settle()

    assert voters(cluster, "a") == ["a", "b", "c"]
    assert cluster.verify() == []


@pytest.mark.slow
def test_a_node_does_not_replace_its_own_vote(cluster: SimulatedCluster):
    """It is not linked with itself, so it could not give itself the new vote."""
    refused = ask(cluster, "b", lambda drm: drm.voters.replace("b", timeout=5))

    assert refused == "conflict: b is this node, which cannot add itself: send the request to another node"
    assert voters(cluster, "a") == ["a", "b", "c"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bb", "w1"])
def test_a_name_that_never_was_a_voter_is_not_replaced(cluster: SimulatedCluster, name: str):
    """A typo fails immediately, not after a minute of waiting for that node."""
    cluster.kill("w1")
    cluster.run(5.0)

    refused = ask(cluster, "a", lambda drm: drm.voters.replace(name))

    assert refused.startswith(f"not-found: {name} never was a voter; the voters are a, b, c. ")


@pytest.mark.slow
def test_interrupted_replacement_resumes(cluster: SimulatedCluster):
    """The old vote is gone, and the node is not back yet."""
    cluster.kill("c")
    assert ask(cluster, "a", lambda drm: drm.voters.remove("c")) == "done"

    response = ask(cluster, "a", lambda drm: drm.voters.replace("c", timeout=5))

    assert response.startswith("Unavailable: c was removed from the voters but not added again yet")


@pytest.mark.slow
def test_a_change_shows_on_the_node_that_made_it(cluster: SimulatedCluster):
    """Also on a follower, which applies it later than the leader."""
    seen = []

    async def remove(drm: ResourceManager) -> None:
        await drm.voters.remove("c")
        seen.append(drm.voters.names())

    for asked in "ab":
        ask(cluster, asked, remove)
        ask(cluster, asked, lambda drm: drm.voters.add("c"))

    assert seen == [["a", "b"]] * 2


@pytest.mark.slow
def test_a_voter_is_changed_within_two_seconds_on_every_node(cluster: SimulatedCluster):
    """Also when the change before it is still under way, and the log is long."""
    cluster.run(40.0)
    lasted = []

    async def change(drm: ResourceManager, clock: Clock) -> None:
        for _ in range(3):
            for call in (drm.voters.remove, drm.voters.add):
                began = clock.now()
                await call("c")
                lasted.append(clock.now() - began)

    for asked in "ab":
        clock = cluster.nodes[asked].host.clock
        assert ask(cluster, asked, lambda drm, clock=clock: change(drm, clock)) == "done"

    assert len(lasted) == 12
    assert max(lasted) < 2.0
    assert cluster.verify() == []


def revision(cluster: SimulatedCluster) -> int:
    return cluster.nodes[leader(cluster)].state.settings.voters_revision


def followers(cluster: SimulatedCluster) -> list[str]:
    return sorted({*"abc"} - {leader(cluster)})


@pytest.mark.slow
def test_repeated_replacement_changes_nothing(cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture):
    before = revision(cluster)
    cluster.wipe("c")
    cluster.start("c")

    for via in ("a", "b", "w1"):
        assert ask(cluster, via, lambda drm: drm.voters.replace("c")) == "done"
        assert revision(cluster) == before + 2
    assert "send.unreadable" not in [getattr(record, "event_name", "") for record in caplog.records]
    assert cluster.verify() == []


@pytest.mark.slow
def test_a_voter_that_only_this_node_cannot_reach_is_not_replaced(cluster: SimulatedCluster):
    before, (via, name) = revision(cluster), followers(cluster)
    cluster.partition([leader(cluster), via, "w1"], [leader(cluster), name, "w1"])
    cluster.run(5.0)

    assert ask(cluster, via, lambda drm: drm.voters.replace(name, timeout=5)) == "done"
    assert revision(cluster) == before


@pytest.mark.slow
def test_a_voter_with_a_blocked_app_is_not_replaced(cluster: SimulatedCluster):
    before = revision(cluster)
    cluster.block_app("c", 5.0)

    response = ask(cluster, "a", lambda drm: drm.voters.replace("c", timeout=3))

    assert response.startswith("Unavailable: c was not replaced, because it may still be running")
    assert revision(cluster) == before


@pytest.mark.slow
def test_a_voter_is_replaced_while_its_dead_connection_is_still_open(cluster: SimulatedCluster):
    before, (via, name) = revision(cluster), followers(cluster)
    cluster.power_cut(name)
    cluster.change_voters("replace", name, via=via)
    cluster.run(5.0)
    cluster.wipe(name)
    cluster.start(name)
    cluster.run(5.0)

    assert revision(cluster) == before + 2
    assert cluster.verify() == []


@pytest.mark.slow
def test_a_replacement_that_waited_at_a_starting_node_keeps_the_new_voter():
    with SimulatedCluster(5, nodes=5) as cluster:
        cluster.run(3.0)
        before = revision(cluster)
        cluster.wipe("e")
        cluster.kill("d")
        for name in "de":
            cluster.start(name)
        cluster.stall_disk("d", 5.0)
        cluster.run(1.0)
        cluster.change_voters("replace", "e", via="d")
        assert ask(cluster, "a", lambda drm: drm.voters.replace("e")) == "done"
        assert not cluster.nodes["d"]._node.has_joined

        cluster.run(10.0)

        assert revision(cluster) == before + 2


@pytest.mark.slow
def test_a_replacement_that_is_overtaken_keeps_the_new_voter(cluster: SimulatedCluster):
    """Node a has found that c is gone, and b replaces c before a acts on that."""
    before, node = revision(cluster), cluster.nodes["a"]
    remove_voter = node._node.engine.remove_voter

    async def remove_late(name: str, **options: Any) -> object:
        cluster.change_voters("replace", "c", via="b")
        await node.host.clock.sleep(8.0)
        return await remove_voter(name, **options)

    node._node.engine.remove_voter = remove_late
    cluster.wipe("c")
    cluster.start("c")

    assert ask(cluster, "a", lambda drm: drm.voters.replace("c")) == "done"
    assert revision(cluster) == before + 2


@pytest.mark.slow
@pytest.mark.parametrize("leads", [False, True])
def test_a_node_that_is_cut_off_does_not_take_a_voter_for_lost(cluster: SimulatedCluster, leads: bool):
    before, (follower, name) = revision(cluster), followers(cluster)
    via = leader(cluster) if leads else follower
    cluster.partition([one for one in cluster.nodes if one != via])
    cluster.nodes[via].host.app.call_later(7.0, cluster.heal)

    assert ask(cluster, via, lambda drm: drm.voters.replace(name)) == "done"
    assert revision(cluster) == before
