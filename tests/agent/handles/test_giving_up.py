"""
Resources that one node, or every node, cannot open.
"""

import asyncio

from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.outcomes.progress import STABLE_S
from pydrm.agent.handles.retry_schedule import FAILING_S
from pydrm.agent.health.stability import RETENTION_S
from pydrm.agent.leader.quarantines import QuarantineWatch
from pydrm.core.commands.resources import EndQuarantine
from pydrm.core.state.changes import Defined, Undefined
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.definitions import Definition, Record, Suspension, SuspensionCause
from pydrm.errors import ConfigurationError, Elsewhere, Temporary
from tests.agent.agent_cluster import SETTINGS, Actor, AgentCluster, run_scenario, until
from tests.agent.handles.handlers import forever, given_up, in_virtual_time, refusing, stay_open
from tests.agent.handles.one_handle import OneHandle


def test_a_resource_that_one_node_fails_to_open_is_opened_by_another() -> None:
    """After a number of failures, whatever the load of the nodes."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor()), give_up_after=3)
        cluster.add("r")
        await until(lambda: a.actor.runs["r"] >= 1)
        cluster.add_node("b")
        await until(lambda: cluster.is_open("r", by="b"))

        assert a.actor.runs["r"] >= 3

    run_scenario(scenario)


def test_handler_requesting_another_node_is_given_up_on_the_first_attempt() -> None:
    """The node may lack something that another node has."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor(), lambda: Elsewhere("no card in this machine")), give_up_after=10)
        cluster.add("r")
        await until(lambda: a.actor.runs["r"] >= 1)
        cluster.add_node("b")
        await until(lambda: cluster.is_open("r", by="b"))

        assert a.actor.runs["r"] <= 2

    run_scenario(scenario)


def test_a_resource_that_no_node_can_open_is_quarantined_with_the_last_reason() -> None:
    """No node has a handle for it then."""

    async def scenario() -> None:
        cluster = AgentCluster()
        actors = [refusing(Actor()) for _ in "abc"]
        for name, actor in zip("abc", actors, strict=True):
            cluster.add_node(name, actor, give_up_after=2, quarantine_s=7)
        cluster.add("r")
        await until(lambda: cluster.assignment("r").phase is Phase.SUSPENDED)

        suspended = cluster.state.records["r"].suspension
        assert suspended is not None
        assert (suspended.cause, suspended.duration_ms) == (SuspensionCause.QUARANTINED, 7000)
        assert "no route" in suspended.reason
        assert all(actor.runs["r"] >= 2 for actor in actors)

    run_scenario(scenario)


def test_after_a_quarantine_a_single_failure_is_enough() -> None:
    """During an outage, one node at a time probes the third party occasionally."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor()), give_up_after=5)
        cluster.add("r")
        await until(lambda: cluster.assignment("r").phase is Phase.SUSPENDED)
        runs = a.actor.runs["r"]
        cluster.do(EndQuarantine("r", cluster.state.quarantined["r"]))
        await until(lambda: a.actor.runs["r"] > runs)
        await until(lambda: cluster.assignment("r").phase is Phase.SUSPENDED)

        assert a.actor.runs["r"] == runs + 1

    run_scenario(scenario)


def test_the_quarantine_lets_another_node_try_a_lone_resource() -> None:
    """After an outage, only the node that tried last stays blocked. No other resource shows that it is at fault."""

    async def scenario() -> None:
        cluster = AgentCluster()
        blocked, tried = {"a", "b", "c"}, []

        async def connect(hold: Hold) -> None:
            tried.append(hold.node)
            if hold.node in blocked:
                raise FailedAttempt("403", 403, reached=True).attach(Temporary("403"))
            await stay_open(hold)

        for name in "abc":
            cluster.add_node(name).actor.script = connect
        cluster.lead(every_s=1.0)
        cluster.add("r")
        await asyncio.sleep(600)
        assert set(tried) == blocked

        blocked = {tried[-1]}
        await until(lambda: cluster.is_open("r"), timeout_s=3 * SETTINGS["quarantine_s"])

        assert cluster.claim("r").node not in blocked

    run_scenario(scenario)


def test_the_failure_of_a_living_node_is_remembered_for_ten_minutes() -> None:
    """Otherwise rebalancing would close a working connection every few seconds to retry that node."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", refusing(Actor()), give_up_after=1)
        cluster.add("r")
        cluster.add_node("b")
        await until(lambda: cluster.is_open("r", by="b"))
        # Once the connection is stable, one report ends the failure record. That doesn't clear the node's failure.
        await until(lambda: "r" not in cluster.state.failing, timeout_s=2 * STABLE_S)
        reports = len(cluster.reports())

        await asyncio.sleep(RETENTION_S - 2 * STABLE_S)
        assert cluster.assignment("r").failed

        await until(lambda: not cluster.assignment("r").failed)
        assert len(cluster.reports()) == reports + 1

    run_scenario(scenario)


def test_failure_of_a_departed_node_is_forgotten_immediately() -> None:
    """The node may be healthy when it returns, and rebalancing must not be delayed."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor()), give_up_after=1)
        cluster.add("r")
        cluster.add_node("b")
        await until(lambda: cluster.is_open("r", by="b"))
        await asyncio.sleep(60)
        assert cluster.assignment("r").failed

        a.expire()
        await until(lambda: not cluster.assignment("r").failed, timeout_s=2 * STABLE_S)

    run_scenario(scenario)


def test_failures_are_cleared_soon_after_the_failing_node_succeeds() -> None:
    """
    The third party was down for all nodes. If the failures were kept, one lost connection would cause a quarantine.
    """

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor()), give_up_after=3)
        cluster.add("r")
        await until(lambda: cluster.assignment("r").phase is Phase.SUSPENDED)
        a.actor.script = None
        cluster.do(EndQuarantine("r", cluster.state.quarantined["r"]))
        await until(lambda: cluster.is_open("r", by="a"))
        assert cluster.assignment("r").failed

        await until(lambda: not cluster.assignment("r").failed, timeout_s=3 * STABLE_S)

    run_scenario(scenario)


def test_failures_are_not_forgotten_when_the_resource_closes_again() -> None:
    """Even if the handler reconnects within the same run."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", refusing(Actor()), give_up_after=1)
        cluster.add("r")
        b = cluster.add_node("b")

        async def open_for_a_moment(hold: Hold) -> None:
            hold.ready()
            await asyncio.sleep(1)
            hold.retrying("lost")
            await asyncio.Event().wait()

        b.actor.script = open_for_a_moment
        await until(lambda: cluster.is_open("r", by="b"))
        await asyncio.sleep(20)

        assert cluster.assignment("r").failed
        assert cluster.claim("r").detail == "lost"

    run_scenario(scenario)


def test_a_handler_that_asks_for_a_delay_is_not_given_up() -> None:
    """The third party requested the delay. Another node would only retry too early."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor(), lambda: Temporary("too many requests", delay=2.0)), give_up_after=2)
        cluster.add_node("b")
        cluster.add("r")
        await until(lambda: a.actor.runs["r"] >= 6)

        assert given_up(cluster) == []
        assert cluster.condition("r") is Condition.RETRYING
        assert cluster.claim("r").next_try_ms > 0

    run_scenario(scenario)


def test_a_resource_can_set_its_own_give_up_after() -> None:
    """With `give_up_after=0` its node never gives it up."""

    async def scenario() -> None:
        cluster = AgentCluster()
        a = cluster.add_node("a", refusing(Actor()), give_up_after=2)
        cluster.add("patient", give_up_after=0)
        cluster.add("hasty", give_up_after=1)
        await until(lambda: a.actor.runs["patient"] >= 6)

        assert "hasty" in cluster.state.quarantined
        assert cluster.assignment("patient").phase is Phase.HELD

    run_scenario(scenario)


def test_unloadable_kind_shows_its_error_and_affects_nothing_else() -> None:
    """An installed package may be broken on one node only."""

    async def scenario() -> None:
        cluster = AgentCluster()
        cluster.add_node("a", find=broken)
        cluster.add("r", kind="broken")
        cluster.add("s")
        await until(lambda: cluster.is_open("s") and cluster.assignment("r").phase is Phase.SUSPENDED)

        suspended = cluster.state.records["r"].suspension
        assert suspended is not None and suspended.reason == "kind: it cannot be loaded"

    def broken(name: str) -> None:
        raise ConfigurationError("it cannot be loaded", field="kind")

    run_scenario(scenario)


# --- when a quarantine ends ------------------------------------------------------------------------------------------


def quarantined(number: int, duration_ms: int = 60_000, resource: str = "r") -> Defined:
    suspended = Suspension(SuspensionCause.QUARANTINED, "refused", number, duration_ms)
    return Defined(Record(Definition(resource, "actor", b""), revision=1, suspension=suspended))


def test_leader_ends_a_quarantine_by_its_own_clock() -> None:
    """Counted from when this node applied it. The end is proposed again until it is applied."""
    watch = QuarantineWatch()
    watch.record(quarantined(7), now=100.0)

    assert watch.due(159.9, leads_since=0.0) == []
    assert watch.due(160.0, leads_since=None) == []
    assert watch.due(160.0, leads_since=0.0) == [EndQuarantine("r", 7)]
    assert watch.due(160.1, leads_since=0.0) == []
    assert watch.due(161.0, leads_since=0.0) == [EndQuarantine("r", 7)]


def test_later_quarantine_has_its_own_timer() -> None:
    """A quarantine that has ended, or whose resource is gone, has none."""
    watch = QuarantineWatch()
    watch.record(quarantined(7), now=100.0)
    watch.record(quarantined(8), now=150.0)
    assert watch.due(200.0, leads_since=0.0) == []
    watch.record(quarantined(8), now=205.0)
    assert watch.due(211.0, leads_since=0.0) == [EndQuarantine("r", 8)]

    watch.record(Undefined("r"), now=212.0)
    assert watch.due(300.0, leads_since=0.0) == []


def test_quarantines_are_ended_in_batches_oldest_first() -> None:
    """
    Each ended quarantine opens one more resource. No proposal is repeated before the first could have been applied.
    """
    watch = QuarantineWatch()
    for number in range(250):
        watch.record(quarantined(number, resource=f"r{number}"), now=100.0 + number / 1000)

    ends = [watch.due(200.0 + tick / 100, leads_since=0.0) for tick in range(4)]

    assert [len(some) for some in ends] == [100, 100, 50, 0]
    assert [end.number for some in ends for end in some] == list(range(250))


# --- a planned close is no failure -----------------------------------------------------------------------------------


@in_virtual_time
async def test_failing_resource_is_not_given_up_while_it_closes():
    async def slow_to_close(hold):
        hold.retrying("refused")
        try:
            await forever()
        finally:
            await asyncio.sleep(1.5)

    one = OneHandle(slow_to_close)
    await one.at(FAILING_S - 1)

    await one.release()

    assert one.give_ups == []


@in_virtual_time
async def test_failed_logout_does_not_end_a_probation():
    async def failing_logout(hold):
        try:
            await stay_open(hold)
        finally:
            raise Temporary("no logout")

    one = OneHandle(failing_logout)
    one.handle._retries._is_on_probation = True
    await one.at(1)

    await one.release()

    assert one.give_ups == []


@in_virtual_time
async def test_failed_logout_on_the_last_node_does_not_offer_the_resource_again():
    async def failing_logout(hold):
        context_of(hold).attempts._cause_elsewhere = "another cause"
        hold.retrying("refused")
        hold.stays = True
        try:
            await forever()
        finally:
            hold.stays = False
            raise FailedAttempt("", None).attach(Temporary("no logout"))

    one = OneHandle(failing_logout)
    await one.at(45)

    await one.release()

    assert one.give_ups == []
