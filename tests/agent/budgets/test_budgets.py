"""
Budgets on the nodes of a cluster: the connections and requests of all nodes together, as the third party counts them.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import attrs
import pytest
from msgspec.structs import replace

from pydrm.agent.handles.hold import Hold
from pydrm.agent.leader.budgets import BudgetWatch
from pydrm.core.commands.budgets import EndHour, HoldBack, ReturnPermits, TakePermits
from pydrm.core.commands.request import Command
from pydrm.core.state.answers import Done
from pydrm.core.state.changes import BudgetChanged
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.budgets import Budget
from pydrm.errors import Fenced, Permanent, Temporary
from tests.agent.agent_cluster import Actor, AgentCluster, AgentNode, run_scenario, until
from tests.core.build import cluster

API = "api.example.com"
ROUNDING = 1e-6
DAY_S = 24 * 3600


@attrs.define
class Visit:
    """One connection, from when it is begun until it is closed."""

    node: str
    resource: str
    begun: float
    ended: float = float("inf")


class ThirdParty:
    """
    Counts the connections of all nodes.

    Attributes:
        opening_takes_s, closing_takes_s: How long it takes to open a connection, and to close one politely.
        lingers_s: How long a connection that was cut off still counts.
        answer: Called with the hold when a connection is open; by default the connection stays.
    """

    def __init__(self, agents: AgentCluster) -> None:
        self.visits: list[Visit] = []
        self.requests: list[float] = []
        self.holds: dict[str, Hold] = {}
        self.opening_takes_s = 0.002
        self.closing_takes_s = 0.01
        self.lingers_s = 0.0
        self.answer: Callable[[Hold], Awaitable[None]] | None = None
        self._cluster = agents

    def node(self, name: str, **options: float) -> AgentNode:
        actor = Actor()
        actor.script = self._visit
        return self._cluster.add_node(name, actor, **options)

    async def _visit(self, hold: Hold) -> None:
        loop = asyncio.get_running_loop()
        visit = Visit(hold.node, hold.resource.id, loop.time())
        self.visits.append(visit)
        self.holds[hold.resource.id] = hold
        try:
            await asyncio.sleep(self.opening_takes_s)
            if self.answer is not None:
                await self.answer(hold)
            hold.ready()
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(self.closing_takes_s if hold.valid else self.lingers_s)
            raise
        finally:
            visit.ended = loop.time()

    async def keep_asking(self, hold: Hold) -> None:
        hold.ready()
        while True:
            await hold.may_request()
            self.requests.append(asyncio.get_running_loop().time())

    def most_at_once(self) -> int:
        """Return how many connections there were at the busiest instant."""
        steps = sorted([(visit.begun, 1) for visit in self.visits] + [(visit.ended, -1) for visit in self.visits])
        most = now = 0
        for _, step in steps:
            now += step
            most = max(most, now)
        return most

    def connected(self) -> int:
        return sum(visit.ended == float("inf") for visit in self.visits)


def most_over(times: list[float], rate_per_s: float) -> float:
    """Return by how much the rate was exceeded at most, in any span from one of *times* to another."""
    # With d(i) = i - rate * t(i), the span from i to j is over by d(j) - d(i) + 1.
    most, lowest = 0.0, float("inf")
    for number, time in enumerate(sorted(times)):
        over = number - rate_per_s * time
        lowest = min(lowest, over)
        most = max(most, over - lowest + 1)
    return most


def ids(count: int) -> list[str]:
    return [f"r{number:03}" for number in range(count)]


async def once_more(hold: Hold) -> None:
    raise Temporary("come again", delay=0.0)


# --- rates ------------------------------------------------------------------------------------------------------------


def test_three_nodes_together_connect_at_the_rate_and_no_more() -> None:
    """In any span at most one more for each node. When all nodes have work, they use nearly the whole rate."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.answer = once_more
        agents.limit(API, connects_per_s=10.0)
        for name in "abc":
            third.node(name)
        agents.add(*ids(30), group=API)
        await asyncio.sleep(120)

        times = [visit.begun for visit in third.visits]
        assert most_over(times, 10.0) <= 3 + ROUNDING
        assert len(times) >= 0.8 * 10 * 120

    run_scenario(scenario)


def test_a_failover_does_not_break_the_rate() -> None:
    """The other nodes open the dead node's resources at the rate, not at the same instant."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        agents.limit(API, connects_per_s=20.0)
        for name in "abc":
            third.node(name)
        agents.add(*ids(60), group=API)
        await until(lambda: agents.is_open(*ids(60)))
        agents.nodes["c"].expire()
        before = len(third.visits)
        begun = asyncio.get_running_loop().time()
        await until(lambda: agents.is_open(*ids(60)))

        assert len(third.visits) == before + 20
        assert most_over([visit.begun for visit in third.visits], 20.0) <= 3 + ROUNDING
        # Two shares of a third for one lease_ttl, and all of it from then on.
        assert asyncio.get_running_loop().time() - begun < 20 / (20 * 2 / 3) / 0.8

    run_scenario(scenario)


def test_requests_of_all_nodes_keep_the_rate() -> None:
    """Each node has a part of the rate, in proportion to its resources of the group."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.answer = third.keep_asking
        agents.limit(API, requests_per_s=50.0)
        for name in "abc":
            third.node(name)
        agents.add(*ids(10), group=API)
        await asyncio.sleep(30)
        agents.nodes["b"].expire()
        await asyncio.sleep(30)

        assert most_over(third.requests, 50.0) <= 3 + ROUNDING
        assert len(third.requests) >= 0.8 * 50 * 60

    run_scenario(scenario)


def test_resources_of_higher_priority_are_opened_first() -> None:
    """On each node. Of equals, the resource that has waited longest goes first."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.limit(API, connects_per_s=5.0)
        agents.add("low", group=API, priority=-1)
        agents.add("one", "two", group=API)
        agents.add("high", group=API, priority=7)
        await until(lambda: agents.is_open("low", "one", "two", "high"))

        assert [visit.resource for visit in third.visits] == ["high", "one", "two", "low"]

    run_scenario(scenario)


def test_a_resource_without_a_budget_waits_for_nothing() -> None:
    """It does not wait for resources that have one, and it costs no command."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a", open_concurrency=4)
        agents.limit(API, connects_per_s=0.1)
        agents.add(*ids(50), group=API)
        await asyncio.sleep(0.5)
        begun = asyncio.get_running_loop().time()
        agents.add("free", "of-no-limit", group="")
        agents.add("of-another-group", group="other.example.com")
        await until(lambda: agents.is_open("free", "of-no-limit", "of-another-group"))

        assert asyncio.get_running_loop().time() - begun < 0.1
        assert not [command for command in agents.commands if isinstance(command, TakePermits)]
        await third.holds["free"].may_request()

    run_scenario(scenario)


def test_a_resource_that_waits_for_its_budget_shows_that() -> None:
    """The resource shows as opening, with the group that it waits for. The text goes when it is open."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.limit(API, connects_per_s=0.5)
        agents.add("r", "s", group=API)
        await until(lambda: agents.claim("s").detail == f"waiting for the budget of {API}")
        assert agents.condition("s") is Condition.OPENING

        await until(lambda: agents.is_open("r", "s"))
        assert agents.claim("s").detail == ""

    run_scenario(scenario)


def test_a_resource_that_waits_for_its_budget_is_released_at_once() -> None:
    """There is nothing to close."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.limit(API, connections=1)
        agents.add("r", "s", group=API)
        await until(lambda: third.connected() == 1)
        waiting = "s" if agents.is_open("r") else "r"
        begun = asyncio.get_running_loop().time()
        agents.remove(waiting)
        await until(lambda: (waiting, 0) not in agents.state.assignments)

        assert asyncio.get_running_loop().time() - begun < 0.1

    run_scenario(scenario)


def test_removing_a_budget_ends_all_waits_for_it() -> None:
    """Handles that wait for it connect at once."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.limit(API, connections=1, connects_per_s=0.1)
        agents.add(*ids(200), group=API)
        await asyncio.sleep(3)
        agents.limit(API)
        await until(lambda: agents.is_open(*ids(200)), timeout_s=3)

    run_scenario(scenario)


# --- connections ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(6))
def test_there_are_never_more_connections_than_the_limit(seed: int) -> None:
    """Kills, drains, partitions, restarts, updates and forced releases; the third party counts."""

    async def scenario() -> None:
        dice = random.Random(seed)
        agents = AgentCluster()
        third = ThirdParty(agents)

        async def moody(hold: Hold) -> None:
            if dice.random() < 0.2:
                raise Temporary("not now", delay=dice.choice([0.1, 3.0]))

        third.answer = moody
        agents.limit(API, connections=7)
        for name in "abc":
            third.node(name)
        agents.add(*ids(20), group=API)
        for _ in range(60):
            await asyncio.sleep(dice.random() * 3)
            await happen(agents, dice)
        await until(lambda: third.connected() == 7)

        assert third.most_at_once() == 7
        assert agents.state.index.permits[API] == 7

    run_scenario(scenario)


async def happen(agents: AgentCluster, dice: random.Random) -> None:
    node = agents.nodes[dice.choice("abc")]
    id = dice.choice(ids(20))
    match dice.choice(["kill", "drain", "partition", "update", "remove", "unreachable"]):
        case "kill":
            node.expire()
            await asyncio.sleep(dice.random() * 4)
            node.join()
        case "drain":
            agents.drain(node.name)
            await asyncio.sleep(1)
            node.expire()
            node.join()
        case "partition":
            node.lose_lease()
            await asyncio.sleep(dice.random())
            node.regain_lease()
        case "update":
            agents.add(id, group=API, version=dice.random())
        case "remove":
            agents.remove(id)
            await asyncio.sleep(0.5)
            agents.add(id, group=API)
        case "unreachable":
            node.reachable = False
            await asyncio.sleep(dice.random() * 8)
            node.reachable = True


def test_a_handle_that_was_taken_by_force_is_counted_until_it_is_gone() -> None:
    """A forced release is an exception from "one holder", but not from the budget."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.lingers_s = 1.0
        agents.limit(API, connections=2)
        for name in "abc":
            third.node(name)
        agents.add(*ids(4), group=API)
        for _ in range(5):
            await asyncio.sleep(3)
            agents.force(next(id for id in ids(4) if agents.is_open(id)))
        await asyncio.sleep(3)

        assert third.most_at_once() == 2
        assert third.connected() == 2

    run_scenario(scenario)


def test_a_permit_is_kept_over_a_short_wait_and_given_back_before_a_long_one() -> None:
    """So another resource can connect while one waits long."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        delays = {"r": 0.5}

        async def fail(hold: Hold) -> None:
            if hold.resource.id == "r":
                raise Temporary("not now", delay=delays["r"])

        third.answer = fail
        agents.limit(API, connections=1)
        agents.add("r", group=API, priority=1)
        await until(lambda: len(third.visits) >= 5)
        agents.add("s", group=API)
        await asyncio.sleep(5)
        assert {visit.resource for visit in third.visits} == {"r"}
        assert not [command for command in agents.commands if isinstance(command, ReturnPermits)]

        delays["r"] = 20.0
        await until(lambda: agents.is_open("s"))
        assert agents.condition("r") is Condition.RETRYING

    run_scenario(scenario)


def test_a_handle_that_has_failed_for_good_gives_its_permit_back() -> None:
    """It will not connect again."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")

        async def fail(hold: Hold) -> None:
            if hold.resource.id == "r":
                raise Permanent("no such feed")

        third.answer = fail
        agents.limit(API, connections=1)
        agents.add("r", group=API, priority=1)
        agents.add("s", group=API)
        await until(lambda: agents.is_open("s"))

        assert agents.condition("r") is Condition.FAILED

    run_scenario(scenario)


def test_a_handle_that_was_cut_off_gives_its_permit_back() -> None:
    """If its lease goes on, it asks for a permit again. Meanwhile others can connect."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        a, _ = third.node("a"), third.node("b")
        agents.limit(API, connections=1)
        agents.add("r", group=API)
        await until(lambda: agents.is_open("r", by="a"))
        agents.add("s", group=API)
        await asyncio.sleep(1)
        assert third.connected() == 1

        a.lose_lease()
        await until(lambda: agents.is_open("s", by="b"))
        a.regain_lease()
        await asyncio.sleep(5)
        assert third.connected() == third.most_at_once() == 1

        agents.remove("s")
        await until(lambda: agents.is_open("r", by="a"))

    run_scenario(scenario)


def test_a_permit_that_is_granted_when_its_handle_is_gone_is_given_back() -> None:
    """The grant was under way when the handle was cut."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        a, _ = third.node("a"), third.node("b")

        def cut_before_the_grant(command: Command) -> bool:
            if isinstance(command, TakePermits) and command.node == "a":
                a.lose_lease()
            return False

        agents.refuse = cut_before_the_grant
        agents.limit(API, connections=1)
        agents.add("r", group=API)
        await until(lambda: any(isinstance(command, TakePermits) for command in agents.commands))
        agents.add("s", group=API)
        await until(lambda: agents.is_open("s", by="b"))

        assert [visit.node for visit in third.visits] == ["b"]

    run_scenario(scenario)


def test_connections_that_are_open_when_a_limit_is_set_stay_open_and_count() -> None:
    """Nothing more is opened until there is room."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        for name in "ab":
            third.node(name)
        agents.add(*ids(4), group=API)
        await until(lambda: agents.is_open(*ids(4)))
        agents.limit(API, connections=3)
        await until(lambda: agents.state.index.permits.get(API) == 4)
        agents.add("more", group=API, priority=5)
        await asyncio.sleep(5)
        assert third.connected() == 4

        agents.remove("r000")
        await asyncio.sleep(5)
        assert third.connected() == 3
        agents.remove("r001")
        await until(lambda: agents.is_open("more"))

    run_scenario(scenario)


def test_sessions_are_counted_for_a_day() -> None:
    """A resource that loses its connection every second does not use up more than there is."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        leading = agents.lead(every_s=60)
        for name in "abc":
            third.node(name)

        async def lose(hold: Hold) -> None:
            await asyncio.sleep(1)
            raise Temporary("connection lost", delay=0.0)

        third.answer = lose
        agents.limit(API, sessions_per_day=40)
        agents.add(*ids(6), group=API)
        await asyncio.sleep(23 * 3600)
        assert len(third.visits) == 40

        await asyncio.sleep(3 * 3600)
        assert len(third.visits) == 80
        assert third.visits[40].begun - third.visits[0].begun >= 24 * 3600
        leading.cancel()

    run_scenario(scenario)


# --- holdbacks --------------------------------------------------------------------------------------------------------


def test_a_429_on_one_node_holds_back_all_nodes() -> None:
    """No node connects or sends a request until the time is over. Then they do not all begin at the same instant."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.answer = third.keep_asking
        leading = agents.lead()
        agents.limit(API, requests_per_s=100.0)
        for name in "abc":
            third.node(name)
        agents.add(*ids(9), group=API)
        await asyncio.sleep(10)
        third.holds["r000"].hold_back(30.0, "429 Too Many Requests")
        begun = asyncio.get_running_loop().time()
        agents.add("late", group=API)
        await asyncio.sleep(60)

        after = [time for time in third.requests if time > begun + 0.01]
        assert begun + 30 <= min(after) < begun + 31
        assert next(visit for visit in third.visits if visit.resource == "late").begun >= begun + 30
        assert agents.is_open("late")
        leading.cancel()

    run_scenario(scenario)


def test_a_group_without_a_limit_is_held_back_too() -> None:
    """Resources that are added meanwhile are opened afterwards."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        leading = agents.lead()
        for name in "ab":
            third.node(name)
        agents.add("r", group=API)
        await until(lambda: agents.is_open("r"))
        third.holds["r"].hold_back(10)
        await asyncio.sleep(0.1)
        agents.add(*ids(300), group=API)
        await asyncio.sleep(9)
        assert len(third.visits) == 1

        await until(lambda: agents.is_open(*ids(300)), timeout_s=6)
        assert dict(agents.state.budgets) == {}
        leading.cancel()

    run_scenario(scenario)


def test_a_resource_of_a_group_that_is_held_back_shows_that() -> None:
    """Not that it waits for a budget, which the group does not have."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.add("r", group=API)
        await until(lambda: agents.is_open("r"))
        third.holds["r"].hold_back(60.0, "refused with 429")

        agents.add("s", group=API)

        await until(lambda: agents.claim("s").detail == f"waiting for the cooldown of {API}: refused with 429")

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("", f"closed for lunch; waiting for the cooldown of {API}"),
        ("closed for lunch", f"waiting for the cooldown of {API}: closed for lunch"),
    ],
)
def test_a_resource_that_has_failed_shows_why_also_while_it_is_held_back(reason: str, shown: str) -> None:
    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")

        async def refuse(hold: Hold) -> None:
            hold.hold_back(60.0, reason)
            raise Temporary("closed for lunch", delay=1.0)

        third.answer = refuse
        agents.add("r", group=API)

        await until(lambda: agents.claim("r").detail == shown)

    run_scenario(scenario)


def test_who_waits_for_a_held_back_port_takes_no_session_and_no_permit_of_the_host() -> None:
    """The budget is for the host, and only one of its ports has said "not now"."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        a = third.node("a")
        a.actor.held_back_as = lambda resource: resource["at"]  # type: ignore[attr-defined]

        async def refuse_the_eleventh(hold: Hold) -> None:
            if hold.resource["at"] == f"{API}:9443" and len(third.visits) > 10:
                hold.hold_back(3600.0)
                raise Temporary("not now", delay=3600.0)

        third.answer = refuse_the_eleventh
        agents.limit(API, connects_per_s=10.0, connections=50, sessions_per_day=1000)
        agents.add(*ids(100), group=API, at=f"{API}:9443")
        await asyncio.sleep(60)
        assert len(third.visits) <= 12
        assert sum(agents.state.budgets[API].sessions) <= len(third.visits) + 1
        assert agents.state.index.permits[API] == third.connected() == 10

        agents.add("elsewhere", group=API, at=f"{API}:9444")
        await until(lambda: agents.is_open("elsewhere"), timeout_s=2)

    run_scenario(scenario)


@pytest.mark.parametrize(("group", "name"), [(API, API), (API, f"{API}:9443"), ("::1", "[::1]:80"), ("", API)])
def test_what_moves_while_its_third_party_is_held_back_stays_open_at_its_old_holder(group: str, name: str) -> None:
    """Otherwise it would be closed until the third party may be connected to again, for a day at most."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        leading = agents.lead()
        a = third.node("a")
        a.actor.held_back_as = lambda resource: name  # type: ignore[attr-defined]
        agents.add("r", group=group)
        await until(lambda: agents.is_open("r", by="a"))
        b = third.node("b")
        b.actor.held_back_as = a.actor.held_back_as  # type: ignore[attr-defined]
        assert agents.state.settings is not None
        agents.state.set_settings(replace(agents.state.settings, protocol=2))
        third.holds["r"].hold_back(60.0)
        await asyncio.sleep(0.1)
        agents.drain("a")
        await asyncio.sleep(50)
        assert agents.is_open("r", by="a")

        await until(lambda: agents.is_open("r", by="b"))
        assert [visit.node for visit in third.visits] == ["a", "b"]
        leading.cancel()

    run_scenario(scenario)


def test_a_node_that_is_cut_off_keeps_to_its_holdback_and_proposes_it_again() -> None:
    """It proposes the holdback again for the time that is left."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        a = third.node("a")
        agents.add("r", group=API)
        await until(lambda: agents.is_open("r"))
        a.reachable = False
        third.holds["r"].hold_back(60.0)
        asked = asyncio.create_task(third.holds["r"].may_request())
        await asyncio.sleep(20)
        a.reachable = True
        await asyncio.sleep(10)

        (said,) = [command for command in agents.commands if isinstance(command, HoldBack)]
        assert 29_000 <= said.duration_ms <= 41_000
        assert not asked.done()
        asked.cancel()

    run_scenario(scenario)


def test_a_holdback_lasts_a_day_at_most_and_no_time_is_no_holdback() -> None:
    """Third parties have been seen to send both extremes."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        third.node("a")
        agents.add("r", group=API)
        agents.add("of-no-group")
        await until(lambda: agents.is_open("r", "of-no-group"))
        for seconds in (0.0, -5.0, float("nan")):
            third.holds["r"].hold_back(seconds)
        third.holds["of-no-group"].hold_back(10.0)
        await third.holds["r"].may_request()
        third.holds["r"].hold_back(1e12)
        await asyncio.sleep(1)

        (said,) = [command for command in agents.commands if isinstance(command, HoldBack)]
        assert (said.group, said.duration_ms) == (API, 24 * 3600 * 1000)

    run_scenario(scenario)


def test_waiting_for_a_request_raises_fenced_when_the_hold_ends() -> None:
    """`may_request` raises `Fenced`: the handler must not send the request any more."""

    async def scenario() -> None:
        agents = AgentCluster()
        third = ThirdParty(agents)
        leading = agents.lead()
        a = third.node("a")
        agents.add("r", group=API)
        await until(lambda: agents.is_open("r"))
        hold = third.holds["r"]
        hold.hold_back(1.0)
        asked = asyncio.create_task(hold.may_request())
        a.lose_lease()

        with pytest.raises(Fenced):
            await asked
        leading.cancel()

    run_scenario(scenario)


# --- the leader's part ------------------------------------------------------------------------------------------------


def test_the_leader_ends_an_hour_once_it_has_passed_on_its_clock() -> None:
    """Counted from when this node applied the hour's first session. An hour without sessions needs no end."""
    watch = BudgetWatch()
    watch.note(BudgetChanged(Budget(API, sessions_per_day=5, sessions=(0,), hour=7)), 50.0)
    assert watch.due(10_000.0, 0.0) == []

    watch.note(BudgetChanged(Budget(API, sessions_per_day=5, sessions=(1,), hour=7)), 10_000.0)
    watch.note(BudgetChanged(Budget(API, sessions_per_day=5, sessions=(2,), hour=7)), 12_000.0)
    assert watch.due(13_599.0, 0.0) == []
    assert watch.due(13_600.0, None) == []
    assert watch.due(13_600.0, 0.0) == [EndHour(API, 7)]


def test_a_watch_that_is_restored_goes_on_with_what_it_knew() -> None:
    """A holdback that was known keeps its end."""
    machine = cluster("a")
    assert isinstance(machine.hold_back(API, 10_000), Done)
    watch = BudgetWatch()
    watch.restored(machine.state, 100.0)
    watch.restored(machine.state, 105.0)
    assert watch.due(109.9, 0.0) == []
    assert [end.group for end in watch.due(110.0, 0.0)] == [API]


@pytest.mark.parametrize("restarted_every_s", [3600, 10**9])
def test_a_long_holdback_ends_in_time_however_often_the_leader_is_another_one(restarted_every_s: int) -> None:
    """A leader that has just started counts a holdback from its full length, which is kept up to date."""
    machine = cluster("a")
    machine.hold_back(API, DAY_S * 1000)
    watch, now = BudgetWatch(), 0
    while machine.state.budgets:
        watch = BudgetWatch() if now % restarted_every_s == 0 else watch
        watch.restored(machine.state, now)
        for command in [*watch.due(now, 0.0), *watch.replacements(now, machine.state.nodes["a"], machine.state)]:
            machine.do(command)
            watch.restored(machine.state, now)
        assert 1 <= len(machine.budget(API).holdbacks) <= 2 or now >= DAY_S
        now += 30

    assert DAY_S <= now <= (DAY_S + 60 if restarted_every_s > DAY_S else 1.25 * DAY_S)
