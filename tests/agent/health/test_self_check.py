"""Long-failing resources, and detecting whether the node is at fault."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.handles.retry_schedule import FAILING_S
from pydrm.agent.health.self_check import SelfCheck
from pydrm.core.commands.handles import GiveUp
from pydrm.core.commands.nodes import Assess
from pydrm.core.commands.resources import Place
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.decide.placement.rebalance_delay import impaired
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.assignments import Phase
from pydrm.errors import Temporary
from tests.agent.agent_cluster import AgentCluster, local_node, run_scenario, until
from tests.agent.handles.handlers import opened

Script = Callable[[Hold], Awaitable[None]]


async def three_nodes(resources: int = 0, *, protocol: int = PROTOCOL, **fields: object) -> AgentCluster:
    cluster = AgentCluster()
    for name in "abc":
        cluster.add_node(name)
    assert cluster.state.settings is not None
    cluster.state.set_settings(replace(cluster.state.settings, protocol=protocol))
    cluster.lead(every_s=1.0)
    cluster.add(*[f"r{number}" for number in range(resources)], **fields)
    return cluster


def proposed(cluster: AgentCluster, kind: type) -> list:
    return [command for command in cluster.commands if isinstance(command, kind)]


def loads(cluster: AgentCluster) -> list[int]:
    return [sum(map(len, node.actor.open.values())) for node in cluster.nodes.values()]


def marked(cluster: AgentCluster) -> list[str]:
    """The nodes that were impaired at any time."""
    return sorted({command.node for command in proposed(cluster, Assess) if command.reason})


async def forbidden(hold: Hold) -> None:
    raise Temporary("HTTP status 403")


async def times_out(hold: Hold) -> None:
    await asyncio.sleep(30)
    raise TimeoutError


async def reconnects_by_itself(hold: Hold) -> None:
    hold.retrying("lost")
    await asyncio.Event().wait()


async def stays(hold: Hold) -> None:
    hold.stays = True
    await reconnects_by_itself(hold)


async def is_rate_limited(hold: Hold) -> None:
    raise Temporary("too many requests", delay=30)


@pytest.mark.parametrize("script", [times_out, reconnects_by_itself])
def test_a_resource_that_fails_slowly_works_elsewhere_within_a_minute(script: Script) -> None:
    async def scenario() -> None:
        cluster = await three_nodes()
        cluster.nodes["a"].actor.script = script
        cluster.add("r")

        await until(lambda: cluster.is_open("r", by="b"), timeout_s=60)

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("script", "fields", "protocol"),
    [
        (reconnects_by_itself, {"give_up_after": 0}, 3),
        (reconnects_by_itself, {"give_up_after": 1000}, 3),
        (stays, {}, 3),
        (is_rate_limited, {}, 3),
        (reconnects_by_itself, {}, 2),
    ],
)
def test_a_failing_resource_stays_if_it_must_not_move(script: Script, fields: dict, protocol: int) -> None:
    async def scenario() -> None:
        cluster = await three_nodes(protocol=protocol)
        cluster.nodes["a"].actor.script = script
        cluster.add("r", **fields)

        await asyncio.sleep(10 * FAILING_S)

        assert proposed(cluster, GiveUp) == []

    run_scenario(scenario)


@pytest.mark.slow
def test_trials_interrupt_one_resource_at_growing_intervals_until_the_node_has_recovered(caplog) -> None:
    """After HTTP 403 a probe shows nothing, so only a trial can tell."""

    async def scenario() -> None:
        cluster = await three_nodes()
        cluster.nodes["b"].actor.script = forbidden
        cluster.add(*[f"r{number}" for number in range(12)])
        await until(lambda: impaired(cluster.state) == ("b",), timeout_s=120)

        await asyncio.sleep(1100)
        trials = [command.trial for command in proposed(cluster, Assess) if command.trial]
        assert len(trials) == 4
        assert loads(cluster) == [6, 0, 6]
        assert sum(cluster.nodes[name].actor.runs.total() for name in "ac") == 12 + len(trials)

        cluster.nodes["b"].actor.script = None
        await until(lambda: loads(cluster) == [4, 4, 4], timeout_s=1000)
        assert cluster.state.impairments == {}

    run_scenario(scenario)

    warnings = [record.event_name for record in caplog.records if record.levelname == "WARNING"]
    assert [name for name in warnings if name.startswith("node.")] == ["node.impaired", "node.recovered"]


@pytest.mark.costly
def test_a_failed_trial_with_overlap_leaves_the_resource_with_its_holder() -> None:
    """The move must end: while it is under way, the holder could not hand the resource over."""

    async def scenario() -> None:
        cluster = await three_nodes()
        cluster.nodes["b"].actor.script = forbidden
        cluster.add(*[f"r{number}" for number in range(12)], overlap=True)

        await until(lambda: any(command.trial for command in proposed(cluster, Assess)), timeout_s=200)
        await asyncio.sleep(10)

        assert {assignment.phase for assignment in cluster.state.assignments.values()} == {Phase.HELD}
        assert sum(cluster.nodes[name].actor.runs.total() for name in "ac") == 12

    run_scenario(scenario)


@pytest.mark.costly
def test_an_impaired_node_that_restarts_gets_one_resource_before_its_share() -> None:
    async def scenario() -> None:
        cluster = await three_nodes()
        b = cluster.nodes["b"]
        b.actor.script = forbidden
        cluster.add(*[f"r{number}" for number in range(12)])
        await until(lambda: impaired(cluster.state) == ("b",), timeout_s=120)

        b.task.cancel()
        b.expire()
        cluster.add_node("b")

        await until(lambda: loads(cluster)[1] > 0, timeout_s=120)
        assert loads(cluster)[1] == 1
        await until(lambda: loads(cluster) == [4, 4, 4])

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("outage_s", [10, 21, 25, 41, 70, 200])
@pytest.mark.parametrize("resources", [2, 30])
def test_an_outage_of_the_third_party_impairs_no_node(outage_s: int, resources: int) -> None:
    """Also if it ends just after the resources have moved, so that each works on its next node."""

    async def scenario() -> None:
        cluster = await three_nodes()
        for node in cluster.nodes.values():
            node.actor.script = forbidden
        cluster.add(*[f"r{number}" for number in range(resources)])
        await asyncio.sleep(outage_s)

        for node in cluster.nodes.values():
            node.actor.script = None
        await asyncio.sleep(200)

        assert sum(loads(cluster)) == resources
        assert (marked(cluster), cluster.state.impairments) == ([], {})

    run_scenario(scenario)


@pytest.mark.costly
@pytest.mark.parametrize("fails_at", ["a", "abc"])
def test_one_customer_impairs_no_node(fails_at: str) -> None:
    """Neither if its resource is broken, nor if its firewall blocks one node."""

    async def scenario() -> None:
        cluster = await three_nodes(9)
        await until(lambda: loads(cluster) == [3, 3, 3])

        async def script(hold: Hold) -> None:
            if hold.resource.id != "broken":
                await cluster.nodes[hold.node].actor.keep(hold)
            context_of(hold).attempts.connecting(lambda: asyncio.sleep(60))
            raise Temporary("no connection")

        for name in fails_at:
            cluster.nodes[name].actor.script = script
        cluster.add("broken", group="customer")
        await asyncio.sleep(400)

        assert proposed(cluster, GiveUp)
        assert (marked(cluster), cluster.state.impairments) == ([], {})

    run_scenario(scenario)


@pytest.mark.costly
def test_a_node_whose_only_resource_was_blocked_by_its_customer_recovers_with_another_one() -> None:
    async def scenario() -> None:
        cluster = await three_nodes()

        async def script(hold: Hold) -> None:
            if hold.resource.id != "blocked":
                await cluster.nodes["a"].actor.keep(hold)
            context_of(hold).attempts.connecting(lambda: asyncio.sleep(60))
            raise Temporary("no connection")

        cluster.nodes["a"].actor.script = script
        cluster.add("blocked", group="customer")
        await until(lambda: impaired(cluster.state) == ("a",))
        cluster.add(*[f"r{number}" for number in range(8)])

        # Rebalancing only counts the blocked resource once the node's failure is forgotten. A leader then continues it.
        await until(lambda: not impaired(cluster.state) and not cluster.assignment("blocked").failed, timeout_s=120)
        assert unfinished(cluster.state)
        cluster.do(Place())
        await until(lambda: loads(cluster) == [3, 3, 3])

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("open_s", "has_responded", "is_probed", "is_open", "passes"),
    [
        (10, True, False, True, True),
        (10, False, True, True, True),
        (10, False, False, True, False),
        (1, True, True, True, False),
        (10, True, True, False, False),
    ],
)
def test_trial_passes_once_it_has_stayed_open_and_has_reached_the_third_party(
    open_s: float, has_responded: bool, is_probed: bool, is_open: bool, passes: bool
) -> None:
    """A webhook is open before its first request, which proves nothing about this node's network."""
    check = SelfCheck(local_node(None, None), handles=list, third_party_of=str, may_give_up=bool)
    check._trial_is_probed = is_probed
    trial = opened(open_s, 0)
    trial.is_untested, trial.is_open = not has_responded, is_open

    assert check._has_passed(trial) == passes
