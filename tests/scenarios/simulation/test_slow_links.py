"""Links that stay slow. Unlike the random runs, these tests check what is open while the fault lasts."""

from collections.abc import Callable

import pytest

from pydrm import Resource
from pydrm.engine.discovery.votes import NO_LEASE_S
from pydrm.engine.links.delays import Delays
from pydrm.engine.raft import raft
from pydrm.errors import Unavailable
from pydrm.testing.simulation import SimulatedCluster, network
from pydrm.testing.simulation.held import held_by
from tests.scenarios.simulation import replicas
from tests.scenarios.simulation.build import CLUSTERS, leader, loads


def started(*, guarded: bool = True, resources: int = 3, workers: int = 0) -> tuple[SimulatedCluster, str, str]:
    """Return a cluster, its leader, and a follower. Only a has the guarded kind "only_a", and workers "only_w"."""

    def set_up(manager, host) -> None:
        held = held_by(host, host._third_party, host.random, host.clock)
        manager.handler("held", held, guarded=guarded)
        manager.handler(f"only_{host.name[0]}", held, guarded=True)

    cluster = SimulatedCluster(1, workers=workers, lease_ttl=3.0, set_up=set_up)
    CLUSTERS.append(cluster)
    cluster.third_party.quiet = True
    cluster.run(2.0)
    for number in range(resources):
        cluster.add(Resource(f"r{number}", kind="held"), via="a")
    cluster.run(1.0)
    return cluster, leader(cluster), min(cluster.nodes.keys() - {leader(cluster)})


def delay(cluster: SimulatedCluster, seconds: float, is_slow: Callable[[str, str], bool]) -> None:
    """Slow links down gradually, so that no heartbeat is missed."""
    began = cluster.scheduler.now

    def latency(source: str, target: str) -> float:
        return 0.0002 + is_slow(source, target) * min(seconds, (cluster.scheduler.now - began) / 3)

    cluster.network.latency = latency
    cluster.run(3 * seconds)


def call(cluster: SimulatedCluster, name: str, function):
    """Return the result of `await function(drm)` on a node."""
    node = cluster.nodes[name]
    task = node.host.app.create_task(function(node.manager))
    while not task.done():
        cluster.run(0.1)
    return task.result()


def holders(cluster: SimulatedCluster) -> dict[str, str]:
    return {id: connection.host.name for id, (connection,) in cluster.third_party.held().items()}


def term(cluster: SimulatedCluster) -> int:
    return max(node._replica.raft.term for node in cluster.nodes.values())


@pytest.mark.parametrize(("guarded", "delay_s"), [(True, 2.2), (False, 1.2)])
def test_resources_leave_a_slow_follower_until_its_link_is_fast(guarded: bool, delay_s: float, caplog):
    cluster, _, slow = started(guarded=guarded)

    delay(cluster, delay_s, lambda source, target: target == slow)
    cluster.run(8.0)
    moves = cluster.third_party.moves
    cluster.run(6.0)

    assert sorted(loads(cluster)) == [0, 1, 2]
    assert cluster.third_party.moves == moves
    assert caplog.text.count("too long to keep resources open") == 1
    with pytest.raises(Unavailable):
        call(cluster, slow, lambda drm: drm.publish("orders", 1))

    del cluster.network.latency
    cluster.run(4.0)

    assert loads(cluster) == [1, 1, 1]
    assert cluster.verify() == []
    warnings = [one for one in caplog.records if one.levelname == "WARNING" and getattr(one, "node", "") == slow]
    assert warnings[-1].event_name == "node.joined"


def test_a_node_that_gives_up_but_keeps_its_lease_logs_the_next_renewal(caplog):
    cluster, _, slow = started(guarded=False)
    incarnation = cluster.nodes[slow].state.nodes[slow].incarnation
    delay(cluster, 1.2, lambda source, target: target == slow)
    for _ in range(1000):
        cluster.run(0.01)
        if "too long to keep resources open" in caplog.text:
            break

    del cluster.network.latency
    cluster.run(10.0)

    assert cluster.nodes[slow].state.nodes[slow].incarnation == incarnation
    assert caplog.text.count("this node renews its lease again") == 1
    assert loads(cluster) == [1, 1, 1]


def test_a_slow_follower_joins_again_when_the_lease_is_raised():
    cluster, leads, slow = started()
    delay(cluster, 2.2, lambda source, target: source == slow)
    cluster.run(7.0)
    node = cluster.nodes[leads]
    assert not node.state.nodes[slow].is_alive

    node.host.app.create_task(node.manager.settings.set(lease_ttl=10))
    cluster.run(12.0)

    assert node.state.nodes[slow].is_alive


@pytest.mark.parametrize("end", [0, 1], ids=["from it", "to it"])
def test_a_slow_leader_is_replaced_before_anything_closes(end: int):
    """As a follower it needs only one round trip for a renewal, so it keeps its resources too."""
    cluster, slow, _ = started()
    moves, before = cluster.third_party.moves, term(cluster)

    delay(cluster, 1.6, lambda *ends: ends[end] == slow)
    cluster.run(6.0)

    assert leader(cluster) != slow
    assert (cluster.third_party.moves, term(cluster)) == (moves, before + 1)
    assert cluster.verify() == []


@pytest.mark.parametrize(("links", "delay_s"), [("all", 1.0), ("one", 0.6)])
def test_leader_and_leases_stay_if_no_quorum_would_be_faster(links: str, delay_s: float):
    cluster, leads, follower = started()
    before = term(cluster)

    delay(cluster, delay_s, lambda *ends: links == "all" or {*ends} == {leads, follower})
    cluster.run(8.0)

    assert term(cluster) == before
    assert all(node.is_alive for node in cluster.nodes[leads].state.nodes.values())


def test_a_slow_node_that_holds_nothing_can_publish():
    cluster, _, slow = started(resources=0)

    delay(cluster, 2.2, lambda source, target: target == slow)
    cluster.run(12.0)

    assert call(cluster, slow, lambda drm: drm.publish("orders", 1))


def test_a_node_that_has_given_up_can_publish_once_it_is_cordoned():
    cluster, leads, slow = started()
    delay(cluster, 2.2, lambda source, target: target == slow)
    cluster.run(8.0)

    cluster.cordon(slow, via=leads)
    cluster.run(15.0)

    assert call(cluster, slow, lambda drm: drm.publish("orders", 1))
    assert sorted(loads(cluster)) == [0, 1, 2]


@pytest.mark.parametrize("constraint", ["kind", "connections_per_node"])
def test_a_slow_node_keeps_resources_that_no_other_can_take(constraint: str):
    cluster, leads, slow = started(resources=0)
    call(cluster, leads, lambda drm: drm.budgets.set("provider", connections_per_node=1))
    for name in "abc":
        fields = {"kind": f"only_{name}"} if constraint == "kind" else {"kind": "held", "budget": "provider"}
        cluster.add(Resource(name, **fields), via=name)
    cluster.run(2.0)
    assert loads(cluster) == [1, 1, 1]
    state = cluster.nodes[leads].state
    incarnation = state.nodes[slow].incarnation

    delay(cluster, 2.2, lambda source, target: target == slow)
    cluster.run(15.0)

    assert state.nodes[slow].is_alive
    assert state.held_count(slow, incarnation) == 1


def test_a_resource_that_cannot_move_prevents_a_failover_only_while_it_can_stay_open():
    cluster, _, slow = started(guarded=False)
    cluster.add(Resource("pinned", kind=f"only_{slow}"), via=slow)
    cluster.run(1.0)
    (connection,) = cluster.third_party.held()["pinned"]

    delay(cluster, 1.2, lambda source, target: target == slow)
    cluster.run(12.0)

    assert connection.open

    delay(cluster, 2.2, lambda source, target: target == slow)
    cluster.run(9.0)

    assert holders(cluster).keys() == {"r0", "r1", "r2"}
    assert slow not in holders(cluster).values()


def test_two_slow_nodes_do_not_keep_giving_up_for_each_other():
    cluster, leads, _ = started(resources=0, workers=2)
    for id in ("r0", "r1"):
        cluster.add(Resource(id, kind="only_w"), via="w1")
    cluster.run(2.0)

    delay(cluster, 1.6, lambda source, target: target.startswith("w"))
    for name in ("w1", "w2"):
        cluster.cut(leads, name)
    cluster.run(1.0)
    cluster.heal()
    cluster.run(20.0)
    moves = cluster.third_party.moves
    cluster.run(20.0)

    assert (len(holders(cluster)), cluster.third_party.moves) == (2, moves)


def test_a_slow_node_stays_if_the_others_have_room_for_only_some_resources():
    cluster, leads, slow = started(guarded=False, resources=0)
    call(cluster, leads, lambda drm: drm.budgets.set("provider", connections_per_node=4))
    for number in range(9):
        cluster.add(Resource(f"r{number}", kind="held", budget="provider"), via=leads)
    cluster.run(5.0)
    state = cluster.nodes[leads].state
    incarnation = state.nodes[slow].incarnation

    delay(cluster, 1.2, lambda source, target: target == slow)
    cluster.run(15.0)

    assert state.held_count(slow, incarnation) == 3


def test_a_slow_voter_keeps_its_vote_if_another_has_just_died():
    """The slow voter would commit its own removal, and leave the dead one as half of the quorum."""
    cluster = replicas.formed(4, lease_ttl=3.0)
    cluster._is_disturbed = lambda without="": True  # the judge of vacant votes cannot see the delay
    cluster.run(12.0)
    slow, dead = replicas.followers(cluster)
    (leads,) = set(cluster.voting()) - {slow, dead}
    state = cluster.nodes[leads].state
    delay(cluster, 2.2, lambda source, target: target == slow)
    replicas.until(cluster, lambda: not all(node.is_alive for node in state.nodes.values()))

    cluster.run(NO_LEASE_S - 0.5)
    for name in sorted(cluster.nodes.keys() - {dead}):
        cluster.cut(name, dead)
        cluster.cut(dead, name)
    cluster.run(2.0)
    delay(cluster, 0.0, lambda source, target: False)
    cluster.run(20.0)

    assert len(holders(cluster)) == replicas.RESOURCES


def test_unguarded_handlers_that_keep_closing_are_a_problem():
    cluster, _, follower = started(guarded=False)
    drm = cluster.nodes[follower].manager

    delay(cluster, 0.3, lambda *_: True)
    cluster.run(6.0)

    assert drm.status()["lease"]["valid"]
    assert "keeps closing its unguarded handlers" in drm.status()["problem"]
    del cluster.network.latency
    cluster.run(17.0)
    assert drm.status()["problem"] == ""


def test_one_early_close_is_no_problem(caplog):
    cluster, leads, follower = started(guarded=False)

    cluster.cut(leads, follower)
    cluster.run(1.7)
    cluster.heal()
    cluster.run(2.0)

    assert "closing 1 unguarded" in caplog.text
    assert cluster.nodes[follower].manager.status()["problem"] == ""


@pytest.mark.parametrize("round_trip_s", [0.0, 0.149])
def test_a_healthy_cluster_measures_nothing(round_trip_s: float, monkeypatch: pytest.MonkeyPatch):
    measurements = []
    monkeypatch.setattr(Delays, "measure", lambda *arguments: measurements.append(arguments))
    cluster, _, follower = started(guarded=False)

    delay(cluster, round_trip_s / 2, lambda *_: True)
    cluster.run(30.0)
    cluster.stop(follower)
    cluster.run(5.0)

    assert measurements == []
    assert len(holders(cluster)) == 3


def test_a_single_node_on_a_slow_disk_does_not_expire_itself():
    cluster = SimulatedCluster(1, nodes=1, lease_ttl=3.0)
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    cluster.add(Resource("r0", kind="held"), via="a")
    cluster.run(1.0)

    cluster.slow_disk("a", 0.8)
    cluster.run(30.0)

    assert cluster.nodes["a"].manager.status()["lease"]["incarnation"] == 1


def test_entries_that_were_held_back_serve_as_heartbeats_on_a_narrow_link(monkeypatch: pytest.MonkeyPatch):
    """In one message, they would take twice as long as the follower waits for its leader."""
    monkeypatch.setattr(raft, "_UNSENT_BYTES_MAX", 1000)
    monkeypatch.setattr(network, "_IN_FLIGHT_BYTES_MAX", 32 * 1024)
    cluster, leads, slow = started()
    node, follower = cluster.nodes[leads], cluster.nodes[slow].manager
    cluster.network._sending_s = lambda source, target, size: size / 500_000 if target == slow else 0.0
    cluster.cut(leads, slow)
    for _ in range(30):
        node.host.app.create_task(node.manager.publish("load", {"text": "x" * 30_000}))
    cluster.run(0.2)
    applied = node.manager.status()["applied"]
    cluster.heal()

    while follower.status()["applied"] < applied:
        assert follower.status()["has_majority"]
        cluster.run(0.1)


@pytest.mark.parametrize("link", ["repeated Hello", "new link to a follower", "new link to the leader"])
def test_pending_requests_are_forwarded_again_only_on_a_new_link_to_the_leader(link: str):
    """A voter change makes all nodes repeat their Hellos, and renewals would wait behind the copies."""
    cluster, leads, follower = started()
    replica, [third] = cluster.nodes[follower]._replica, cluster.nodes.keys() - {leads, follower}
    peer, retries = third if link == "new link to a follower" else leads, []
    replica._member._connected = lambda: retries.append(peer)

    if link == "repeated Hello":
        cluster.nodes[leads]._replica._transport.announce()
    else:
        cluster.reset(peer, follower)
    cluster.run(1.0)

    assert peer in replica.status.linked
    assert retries == ([leads] if link == "new link to the leader" else [])
