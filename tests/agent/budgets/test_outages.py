"""A third party that was away, and works again."""

from __future__ import annotations

import asyncio

import pytest

from pydrm.agent.budgets import reconnect_spread as losses
from pydrm.agent.budgets.outages import WORKS_S
from pydrm.agent.handles.hold import Hold
from pydrm.errors import Temporary
from tests.agent.stage import Actor, Company, play, until
from tests.core.build import numbered

API = "api.example.com"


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
            hold.answered()
        if self.keeps_s is None:
            await self._actor.keep(hold)
        hold.ready()
        await asyncio.sleep(self.keeps_s or 0)
        raise Temporary("connection lost")


def test_soon_after_the_first_resource_all_others_are_open_too() -> None:
    """Whether they wait for their next try or are quarantined, which may take a minute."""

    async def scene() -> None:
        company, actor = Company(), Actor()
        leading, third_party = company.lead(), ThirdParty(actor)
        third_party.is_away = True
        company.add_node("a", actor)
        company.add(*numbered(100))
        await asyncio.sleep(200)
        assert len(company.state.quarantined) > 50

        third_party.is_away = False
        await until(lambda: any(company.is_open(id) for id in numbered(100) if company.assignment(id).holder))
        await asyncio.sleep(10)

        assert company.is_open(*numbered(100))
        leading.cancel()

    play(scene)


def test_with_the_first_resource_all_others_are_open_if_the_third_party_certainly_works() -> None:
    async def scene() -> None:
        company, actor = Company(), Actor()
        leading, third_party = company.lead(), ThirdParty(actor)
        third_party.is_away = third_party.answers = True
        company.add_node("a", actor)
        company.add(*numbered(10))
        await asyncio.sleep(200)
        assert company.state.quarantined

        third_party.is_away = False
        await until(lambda: any(company.is_open(id) for id in numbered(10) if company.assignment(id).holder))
        await asyncio.sleep(WORKS_S / 2)

        assert company.is_open(*numbered(10))
        leading.cancel()

    play(scene)


def test_a_third_party_that_closes_each_connection_at_once_gets_no_more_of_them() -> None:
    async def scene() -> None:
        company, actor = Company(), Actor()
        leading, third_party = company.lead(), ThirdParty(actor)
        third_party.keeps_s = 0.5
        company.add_node("a", actor)
        company.add(*numbered(20))
        await asyncio.sleep(120)
        before = actor.runs.total()
        await asyncio.sleep(600)

        # One try a minute each.
        assert actor.runs.total() - before <= 20 * 12
        leading.cancel()

    play(scene)


def test_a_resource_with_a_fault_of_its_own_is_not_tried_whenever_another_one_reconnects() -> None:
    async def scene() -> None:
        company, actor = Company(), Actor()
        leading, third_party = company.lead(), ThirdParty(actor)
        third_party.keeps_s, third_party.faulty = 10, "r2"
        company.add_node("a", actor)
        company.add("r1", "r2")
        await asyncio.sleep(120)
        before = dict(actor.runs)
        await asyncio.sleep(600)

        assert actor.runs["r1"] - before["r1"] >= 50
        assert actor.runs["r2"] - before["r2"] <= 2 * 12
        leading.cancel()

    play(scene)


@pytest.mark.parametrize("how", ["a takeover", "a handoff"])
def test_what_comes_from_another_node_is_opened_at_once_while_lost_connections_are_spread_out(
    how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(losses, "SPREAD_S", 1e6)

    async def scene() -> None:
        company, actor, breaks = Company(), Actor(), asyncio.Event()
        leading = company.lead()
        actor.held_back_as = lambda resource: API  # type: ignore[attr-defined]

        async def lose_once(hold: Hold) -> None:
            if hold.node == "b" and actor.runs[hold.resource.id] == 1:
                hold.ready()
                await breaks.wait()
                hold.lost()
                raise Temporary("connection lost")
            await actor.keep(hold)

        actor.script = lose_once
        a = company.add_node("a", actor)
        company.add_node("b", actor)
        company.add(*numbered(200))
        await until(lambda: company.is_open(*numbered(200)))
        of = {name: [id for id in numbered(200) if company.claim(id).node == name] for name in "ab"}
        breaks.set()
        await asyncio.sleep(1)
        assert sum(company.is_open(id) for id in of["b"]) < 20

        if how == "a takeover":
            a.expire()
        else:
            company.drain("a")
        await until(lambda: company.is_open(*of["a"], by="b"), timeout_s=5)

        assert sum(company.is_open(id) for id in of["b"]) < 20
        leading.cancel()

    play(scene)
