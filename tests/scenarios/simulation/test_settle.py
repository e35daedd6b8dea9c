"""`settle` waits for a node's assessment of itself and for a stop, but doesn't let them hide a fault."""

import asyncio

import pytest

from pydrm import Resource
from pydrm.agent.health.self_check import SelfCheck
from pydrm.core.decide.placement import placement
from pydrm.manager.lifecycle.handover import Handover
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.held import held_by
from tests.scenarios.simulation.build import CLUSTERS, holding, loads
from tests.scenarios.simulation.replicas import formed, until
from tests.scenarios.simulation.rows import holder


def failing_until_now(quarantine: float = 2.0) -> SimulatedCluster:
    """
    Return a cluster whose webhook is given up in about 20 s, because its next attempt is minutes away.

    Its first holder has failed too and is down. The cluster remembers that, and is unsettled, until the webhook works.
    """
    cluster = SimulatedCluster(1, lease_ttl=10.0, settings={"quarantine": quarantine})
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    cluster.add(Resource.from_dict({**cluster.webhook("hook", once=False).to_dict(), "retry_schedule": [300]}), via="a")
    cluster.run(1.0)
    cluster.receiver_refuses()
    first = holder(cluster)
    cluster.publish("e", via="a")
    cluster.run(22.0)
    assert holder(cluster) != first
    cluster.kill(first)
    return cluster


@pytest.mark.parametrize("quarantine", [2.0, 60.0])
def test_assessment_may_outlast_the_limit(quarantine):
    cluster = failing_until_now(quarantine)
    began = cluster.scheduler.now

    cluster.settle()

    assert cluster.verify() == []
    assert cluster.scheduler.now - began > 30.0
    assert cluster.receiver.arrived == {("hook", "e"): 1}


def test_assessment_that_never_ends_is_reported(monkeypatch):
    cluster = failing_until_now()
    second, began = holder(cluster), cluster.scheduler.now
    assess = SelfCheck._assess

    async def assess_unless_second(self, now):
        if self._node.name != second:
            await assess(self, now)

    monkeypatch.setattr(SelfCheck, "_assess", assess_unless_second)

    cluster.settle()

    assert cluster.verify() == [f"not settled 30.0 s after all faults were cleared: {second} is or may be impaired"]
    assert cluster.scheduler.now - began < 60.0


def test_deleted_pod_that_keeps_its_vote_need_not_finish_its_assessment():
    """Without a spare, the pod stays in the state as a dead voter. Rebalancing doesn't wait for it either."""
    cluster = formed(3)
    member = cluster.nodes["p3"].member_name
    cluster.cut_outbound("p3")
    until(cluster, lambda: member in cluster.nodes["p1"].state.impairments, within=60.0)
    cluster.delete("p3")
    until(cluster, lambda: loads(cluster) == [3, 3])
    for resource, [connection] in cluster.third_party.held().items():
        if connection.host is cluster.nodes["p2"].host:
            cluster.remove(resource, via="p1")
    began = cluster.scheduler.now

    cluster.settle()

    assert member in cluster.nodes["p1"].state.impairments
    assert cluster.verify() == []
    assert loads(cluster) == [2, 1]
    assert cluster.scheduler.now - began < 30.0


@pytest.mark.parametrize(("start", "end"), [(27.0, 33.0), (31.0, 45.0)], ids=["at the limit", "after it"])
def test_assessment_does_not_excuse_a_closed_resource(start, end):
    cluster = failing_until_now()
    loop = cluster.nodes[holder(cluster)].host.app
    loop.call_later(start, cluster.third_party_stalls)
    loop.call_later(start + 1, lambda: cluster.add(Resource("late", kind="held"), via="a"))
    loop.call_later(end, cluster.third_party_works)

    cluster.settle()

    assert cluster.verify() == ["not settled 30.0 s after all faults were cleared: late is held 0 times"]


def test_assessment_that_has_ended_does_not_excuse_an_imbalance(monkeypatch):
    cluster = holding(6)
    cluster.kill("c")
    cluster.run(4.0)
    monkeypatch.setattr(placement, "begin_rebalancing", lambda *_: None)
    began = cluster.scheduler.now
    monkeypatch.setattr(cluster, "_assessing", lambda: {"c"} if 10 < cluster.scheduler.now - began < 12 else set())

    cluster.settle()

    assert "not settled 30.0 s after all faults were cleared: the load is unbalanced: [3, 3, 0]" in cluster.verify()
    assert cluster.scheduler.now - began < 31.0


def delay_handovers(monkeypatch, seconds):
    run = Handover.run

    async def run_later(self):
        await asyncio.sleep(seconds)
        await run(self)

    monkeypatch.setattr(Handover, "run", run_later)


@pytest.mark.parametrize("seconds", [2.5, 10.0], ids=["during the rest", "after it"])
def test_stop_in_progress_ends_and_the_node_is_restarted(monkeypatch, seconds):
    cluster = holding(6)
    delay_handovers(monkeypatch, seconds)
    cluster.stop("a")

    cluster.settle()
    cluster.stay_at_rest(20.0)

    assert cluster.verify() == []
    assert loads(cluster) == [2, 2, 2]


def test_node_that_restarts_late_has_time_to_get_its_resources(monkeypatch):
    """If nodes differ, the judge cannot tell from the loads that a rebalance is due."""

    def set_up(manager, host):
        for kind in ("held", f"only_{host.name}"):
            manager.handler(kind, held_by(host, host._third_party, host.random, host.clock), guarded=True)

    cluster = SimulatedCluster(1, even_after=0.5, set_up=set_up)
    CLUSTERS.append(cluster)
    cluster.run(3.0)
    for number in range(6):
        cluster.add(Resource(f"r{number}", kind="held"), via="a")
    cluster.run(1.0)
    delay_handovers(monkeypatch, 10.0)
    cluster.stop("a")

    cluster.settle()

    assert cluster.verify() == []
    assert loads(cluster) == [2, 2, 2]


def test_stop_that_never_ends_is_reported(monkeypatch):
    cluster = holding(6)
    delay_handovers(monkeypatch, 3600.0)
    cluster.stop("a")

    cluster.settle()

    assert cluster.verify() == ["not settled 30.0 s after all faults were cleared: a is still stopping"]
