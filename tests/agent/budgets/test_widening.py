"""A rate limit stops one customer, unless it turns out to apply to the whole host."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Hold, HttpPoll, Resource, ResourceManager, Temporary, Webhook
from pydrm.agent.budgets.limiter import Gate, Limiter
from pydrm.agent.budgets.rate_limits import SHARED_MAX_S, has_own_credentials
from pydrm.agent.budgets.widening import ESCALATED_COOLDOWN_S, TENANTS
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario
from tests.agent.budgets.build import API, Clock, limiter
from tests.handlers.http_server import site
from tests.support.waiting import until

HOUR_S = 3600.0


def accounts(subject: Limiter, count: int) -> list[Gate]:
    gates = [subject.gate((f"r{n}", 0), n, f"account-{n}", None, API, names_group=True) for n in range(count)]
    return [gate for gate in gates if gate is not None]


def test_a_rate_limit_stops_only_the_group_that_the_resource_names() -> None:
    subject = limiter(Clock())
    ann, bob, eve = accounts(subject, 3)

    bob.start_cooldown(HOUR_S, "429")
    eve.start_cooldown(None, "429")

    assert (ann.in_cooldown, bob.in_cooldown, eve.in_cooldown) == (False, True, True)


def test_accounts_behind_one_limit_run_into_it_slowly() -> None:
    clock = Clock()
    waiting = accounts(limiter(clock), 100)

    for _ in range(4):
        while not waiting[-1].in_cooldown:
            waiting.pop().start_cooldown(HOUR_S, "429")
        clock.time += ESCALATED_COOLDOWN_S

    assert 100 - len(waiting) == 4 * TENANTS


def test_an_account_that_succeeded_waits_only_after_its_own_rate_limit() -> None:
    clock = Clock()
    healthy, *limited = accounts(limiter(clock), 4)
    healthy.succeeded()

    for gate in limited:
        gate.start_cooldown(HOUR_S, "429")
    assert not healthy.in_cooldown

    healthy.start_cooldown(1.0, "429")
    clock.time += 1
    assert healthy.in_cooldown


def test_responses_during_the_wide_cooldown_do_not_extend_it() -> None:
    clock = Clock()
    new, *limited = accounts(limiter(clock), 8)

    for gate in limited:
        gate.start_cooldown(HOUR_S, "429")
        clock.time += 1

    assert not new.in_cooldown


def test_a_success_in_between_shows_that_the_limits_are_per_account() -> None:
    healthy, *limited = accounts(limiter(Clock()), 50)

    for gate in limited:
        gate.start_cooldown(HOUR_S, "429")
        assert not healthy.in_cooldown
        healthy.succeeded()


def test_three_limited_accounts_delay_the_others_briefly() -> None:
    clock = Clock()
    healthy, *limited = accounts(limiter(clock), 4)

    for gate in limited:
        gate.start_cooldown(60.0, "429")
    assert healthy.in_cooldown
    clock.time += ESCALATED_COOLDOWN_S
    assert not healthy.in_cooldown


def test_a_connection_that_is_accepted_and_then_rate_limited_is_no_success() -> None:
    other, *limited = accounts(limiter(Clock()), 4)

    for gate in limited:
        gate.record(is_open=True)
        gate.start_cooldown(None, "1013")
        gate.record(is_open=False)

    assert other.in_cooldown


def test_other_webhooks_on_the_host_continue_and_a_waiting_poll_shows_the_reason() -> None:
    async def response(request: web.Request) -> web.Response:
        if request.path == "/limited":
            return web.Response(status=429, headers={"Retry-After": "3600"})
        return web.Response(text="ok")

    async def scenario() -> None:
        async with site() as server, ResourceManager(cluster="test", node="a") as drm:
            server.answer = response

            def row(id: str) -> tuple[str, str]:
                return next((row["state"], row["detail"]) for row in drm.resources() if row["id"] == id)

            for id in ("limited", "healthy"):
                secret = "whsec_" + "A" * 32
                await drm.add(Webhook(id, url=server.url + id, topics=id, secret=secret, allow=["127.0.0.0/8"]))
            await drm.add(HttpPoll("same", url=server.url + "same", interval=0.1, budget="bob"))
            await until(lambda: row("same")[0] == "open")
            await drm.publish("limited", 1)
            await until(lambda: row("limited")[0] == "retrying")
            await drm.publish("healthy", 2)
            await until(lambda: "/healthy" in [asked.path for asked in server.asked])

            await drm.add(HttpPoll("bob", url=server.url + "limited", interval=0.1, budget="bob"))
            await until(lambda: row("same") == ("open", "waiting for the cooldown of bob: HTTP status 429"))
            assert [budget["group"] for budget in drm.budgets.list()] == ["bob", f"limited@{server.url[7:-1]}"]
            await drm.budgets.resume("bob")
            await until(lambda: row("same") == ("open", ""))

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("fields", "is_own"),
    [
        ({"on_connect": "log_in"}, True),
        ({"on_request": "log_in"}, True),
        ({"headers": {"authorization": "Bearer {key}"}, "key": "ann's"}, True),
        ({"headers": {"Authorization": "Bearer {env:KEY}", "X-Account": "{id}"}}, False),
        ({"headers": {"Authorization": "Bearer {{literal}}"}}, False),
        ({"on_connect": True, "headers": "an app's own data"}, False),
    ],
)
def test_which_resources_have_their_own_credentials(fields: dict[str, object], is_own: bool) -> None:
    assert has_own_credentials(Resource("r", kind="any", **fields)) is is_own


def test_resource_with_a_hook_shares_the_cooldown_of_a_budget_that_it_names() -> None:
    subject = limiter(Clock())
    ann, bob = (subject.gate((id, 0), ord(id), API, None, API, names_group=True, has_credentials=True) for id in "ab")

    ann.start_cooldown(HOUR_S, "429")

    assert bob.in_cooldown


def limited_host(limited: set[str]) -> Actor:
    actor = Actor()

    async def connect(hold: Hold) -> None:
        await asyncio.sleep(0.01)
        if hold.resource.id in limited:
            hold.hold_back(HOUR_S, "429")
            raise Temporary("429", delay=HOUR_S)
        await actor.keep(hold)

    actor.script, actor.held_back_as = connect, lambda resource: API
    return actor


@pytest.mark.slow
@pytest.mark.parametrize("group", [API, ""], ids=["host as group", "no group"])
def test_rate_limit_of_a_resource_with_a_hook_stops_only_that_one_on_all_nodes(group: str) -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), limited_host({"greedy"})
        leading, first = agents.lead(every_s=1), agents.add_node("a", actor)
        agents.add("greedy", group=group, on_connect="log_in")
        await asyncio.sleep(1)
        agents.add_node("b", actor)
        first.expire()
        agents.add("modest", group=group, on_connect="log_in")
        await asyncio.sleep(60)

        assert list(agents.state.budgets) == [f"greedy@{API}"]
        assert agents.is_open("modest")
        assert (agents.claim("greedy").node, actor.runs["greedy"]) == ("b", 1)
        await asyncio.sleep(HOUR_S)
        assert actor.runs["greedy"] == 2
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.parametrize("group", [API, ""], ids=["host as group", "no group"])
def test_rate_limits_of_several_resources_with_a_hook_delay_new_ones(group: str) -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), limited_host({"ann", "bob", "eve"})
        leading = agents.lead()
        agents.add_node("a", actor)
        agents.add("ann", "bob", "eve", group=group, on_connect="log_in")
        await asyncio.sleep(1)
        agents.add("new", group=group, on_connect="log_in")
        await asyncio.sleep(ESCALATED_COOLDOWN_S - 2)
        assert actor.runs["new"] == 0

        await asyncio.sleep(ESCALATED_COOLDOWN_S)
        assert agents.is_open("new")
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("group", [API, ""], ids=["host as group", "no group"])
def test_long_delay_stops_the_host_for_a_minute_and_the_rejected_resource_in_full(group: str) -> None:
    async def scenario() -> None:
        agents, actor = AgentCluster(), limited_host({"greedy"})
        leading, first = agents.lead(every_s=1), agents.add_node("a", actor)
        agents.add("greedy", group=group)
        await asyncio.sleep(1)
        agents.add_node("b", actor)
        first.expire()
        agents.add("modest", group=group)
        await asyncio.sleep(SHARED_MAX_S - 5)
        assert actor.runs["modest"] == 0

        await asyncio.sleep(10)
        assert agents.is_open("modest")
        await asyncio.sleep(HOUR_S - 100)
        assert (agents.claim("greedy").node, actor.runs["greedy"]) == ("b", 1)

        # Being rejected again doesn't stop the others.
        await asyncio.sleep(HOUR_S + 45)
        assert actor.runs["greedy"] == 3
        assert list(agents.state.budgets) == [f"greedy@{API}"]
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.slow
def test_ban_of_the_address_rejects_each_resource_once() -> None:
    async def scenario() -> None:
        ids = [f"r{number}" for number in range(10)]
        agents, actor = AgentCluster(), limited_host(set(ids))
        leading = agents.lead(every_s=1)
        agents.add_node("a", actor)
        agents.add(*ids, group=API)
        await asyncio.sleep(HOUR_S / 2)

        assert [actor.runs[id] for id in ids] == [1] * 10
        leading.cancel()

    run_scenario(scenario)


@pytest.mark.parametrize(("third_party", "is_named"), [("", False), (API, True)], ids=["custom kind", "budget field"])
def test_group_that_the_application_chose_waits_in_full(third_party: str, is_named: bool) -> None:
    subject = limiter(clock := Clock())
    ann, bob = (subject.gate((id, 0), ord(id), API, None, third_party, names_group=is_named) for id in "ab")

    ann.start_cooldown(HOUR_S, "429")
    clock.time += HOUR_S - 1

    assert bob.in_cooldown
