"""Recovery after a third-party outage."""

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm.agent.budgets import reconnect_spread
from pydrm.agent.budgets.host_health import HostHealth
from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.outages import CONFIRM_S
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import Definition, Record
from pydrm.errors import Temporary
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until
from tests.core.build import numbered

pytestmark = pytest.mark.pure

API = "api.example.com"

CHECK_INTERVAL_S = 0.1


class ThirdParty:
    """
    Attributes:
        is_away: Whether no connection can be made.
        keeps_s: For how long a connection stays open; None: for as long as it is held.
        faulty: The id of a resource that is always refused.
        answers: Whether the kind knows that it works when a resource opens.
    """

    def __init__(self, actor: Actor) -> None:
        self.is_away = False
        self.keeps_s: float | None = None
        self.faulty = ""
        self.answers = False
        self._actor = actor
        actor.script = self._serve
        actor.held_back_as = lambda resource: API  # type: ignore[attr-defined]

    async def _serve(self, hold: Hold) -> None:
        await asyncio.sleep(0.01)
        if self.is_away or hold.resource.id == self.faulty:
            raise Temporary("cannot connect")
        if self.answers:
            context_of(hold).attempts.server_is_healthy()
        if self.keeps_s is None:
            await self._actor.keep(hold)
        hold.ready()
        await asyncio.sleep(self.keeps_s or 0)
        raise Temporary("connection lost")


@pytest.mark.slow
def test_all_resources_reopen_soon_after_the_first() -> None:
    """This covers resources in backoff and in quarantine, which can last a minute."""

    async def scenario() -> None:
        agents, actor = AgentCluster(), Actor()
        leading, third_party = agents.lead(), ThirdParty(actor)
        third_party.is_away = True
        agents.add_node("a", actor)
        agents.add(*numbered(100))
        await asyncio.sleep(200)
        assert len(agents.state.quarantined) > 50

        third_party.is_away = False
        await until(lambda: any(agents.is_open(id) for id in numbered(100) if agents.assignment(id).holder))
        await asyncio.sleep(10)

        assert agents.is_open(*numbered(100))
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
def test_all_resources_reopen_with_the_first_if_the_host_is_known_healthy() -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), Actor()
        leading, third_party = agents.lead(), ThirdParty(actor)
        third_party.is_away = third_party.answers = True
        agents.add_node("a", actor)
        agents.add(*numbered(10))
        await asyncio.sleep(200)
        assert agents.state.quarantined

        third_party.is_away = False
        await until(lambda: any(agents.is_open(id) for id in numbered(10) if agents.assignment(id).holder))
        await asyncio.sleep(CONFIRM_S / 2)

        assert agents.is_open(*numbered(10))
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
def test_host_that_drops_every_connection_gets_no_extra_attempts() -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), Actor()
        leading, third_party = agents.lead(), ThirdParty(actor)
        third_party.keeps_s = 0.5
        agents.add_node("a", actor)
        agents.add(*numbered(20))
        await asyncio.sleep(120)
        before = actor.runs.total()
        await asyncio.sleep(600)

        # One try a minute each.
        assert actor.runs.total() - before <= 20 * 12
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
def test_broken_resource_is_not_retried_whenever_another_reconnects() -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), Actor()
        leading, third_party = agents.lead(), ThirdParty(actor)
        third_party.keeps_s, third_party.faulty = 10, "r2"
        agents.add_node("a", actor)
        agents.add("r1", "r2")
        await asyncio.sleep(120)
        before = dict(actor.runs)
        await asyncio.sleep(600)

        assert actor.runs["r1"] - before["r1"] >= 50
        assert actor.runs["r2"] - before["r2"] <= 2 * 12
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["a takeover", "a handoff"])
def test_takeover_opens_immediately_while_reconnects_are_spread_out(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconnect_spread, "SPREAD_S", 1e6)

    async def scenario() -> None:
        agents, actor, breaks = AgentCluster(), Actor(), asyncio.Event()
        leading = agents.lead()
        actor.held_back_as = lambda resource: API  # type: ignore[attr-defined]

        async def lose_once(hold: Hold) -> None:
            if hold.node == "b" and actor.runs[hold.resource.id] == 1:
                hold.ready()
                await breaks.wait()
                context_of(hold).attempts.connection_lost()
                raise Temporary("connection lost")
            await actor.keep(hold)

        actor.script = lose_once
        a = agents.add_node("a", actor)
        agents.add_node("b", actor)
        agents.add(*numbered(200))
        await until(lambda: agents.is_open(*numbered(200)))
        of = {name: [id for id in numbered(200) if agents.claim(id).node == name] for name in "ab"}
        breaks.set()
        await asyncio.sleep(1)
        assert sum(agents.is_open(id) for id in of["b"]) < 20

        if how == "a takeover":
            a.expire()
        else:
            agents.drain("a")
        await until(lambda: agents.is_open(*of["a"], by="b"), timeout_s=5)

        assert sum(agents.is_open(id) for id in of["b"]) < 20
        leading.cancel()

    run_scenario(scenario)


class SlowToRead(dict[Any, Assignment]):
    """Simulates the assignments of a large cluster: iterating over them takes time."""

    now_s = 0.0
    looks = 0
    look_s = CHECK_INTERVAL_S

    def now(self) -> float:
        return self.now_s

    def values(self) -> Iterator[Assignment]:  # type: ignore[override]
        self.now_s += self.look_s
        self.looks += 1
        return iter(list(super().values()))


def neighbours(*open_at: str) -> tuple[HostHealth, SlowToRead]:
    """Open one resource at each of these hosts, named after the host."""
    assignments, records = SlowToRead(), {}
    for number, host in enumerate(open_at, 1):
        holder = Holder("a", 1, number, number, Condition.OPEN)
        assignments[host, 0] = Assignment(host, 0, Phase.HELD, 1, holder)
        records[host] = Record(Definition(host, "http_poll", host.encode(), group=host), number)
    cluster: Any = SimpleNamespace(state=SimpleNamespace(assignments=assignments, records=records))
    clock: Any = assignments
    return HostHealth(cluster, clock, lambda definition: definition.group), assignments


def test_thousands_of_simultaneous_rate_limits_do_not_starve_the_loop() -> None:
    """A large provider is down. A node with an unresponsive loop would give up its lease."""
    hosts = [f"api-{number}.example.com" for number in range(2_000)]
    subject, assignments = neighbours(*hosts)

    for host in hosts:
        subject.has_other_open(host, rejected=host)
    assert assignments.looks == 1

    for _ in range(100):
        for host in hosts[:100]:
            subject.has_other_open(host, rejected=host)
        assignments.now_s += 0.1
    assert assignments.looks * CHECK_INTERVAL_S <= 0.12 * assignments.now_s


def test_cheap_checks_are_not_deferred() -> None:
    """Two hosts can reject at the same moment. In a small cluster both checks are cheap."""
    hosts = [f"api-{number}.example.com" for number in range(100)]
    subject, assignments = neighbours(*hosts)
    assignments.look_s = 0.0001

    assert all(subject.has_other_open(host, rejected="r1") for host in hosts)


def test_cached_open_state_is_used_until_the_next_check() -> None:
    subject, assignments = neighbours("busy.example.com", "other.example.com")
    assert subject.has_other_open("busy.example.com", rejected="r1")
    assignments.now_s += 2
    assert not subject.has_other_open("other.example.com", rejected="other.example.com")

    assert subject.has_other_open("busy.example.com", rejected="r1")
    assert assignments.looks == 2

    assignments.clear()
    assignments.now_s += 2
    assert not subject.has_other_open("busy.example.com", rejected="r1")
