"""
The code of docs/websocket-logins.md, against Strawberry's GraphQL server and a mock of Home Assistant.

The recipes for Slack and Discord are in test_chat_recipes.py.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator
from unittest.mock import AsyncMock

import pytest
import strawberry
from aiohttp import web
from strawberry.aiohttp.views import GraphQLView
from strawberry.exceptions import ConnectionRejectionError

from pydrm import ResourceManager, Unavailable
from pydrm.agent.handles.outcomes.failure import ForbiddenAddress
from pydrm.handlers.fields.address_guard import AddressGuard
from tests.handlers.http_server import site
from tests.scenarios.docs.pages import blocks
from tests.support.waiting import until

REVOKED = "please link your account again"


@contextlib.asynccontextmanager
async def example(name, answer, token="good"):
    """Hold the resource of the example that registers *name*. Yield the node and the example's globals."""
    shared, *examples = (one.code for one in blocks("python") if one.page == "docs/websocket-logins.md")
    [code] = [one for one in examples if f"def connect_{name}(" in one]
    code = code.replace('"{link}",\n    values={"link": URL}', "URL")  # the server is local
    async with site() as server:
        server.answer = answer
        drm, events = ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60), []
        page = {"drm": drm, "events": events}
        page |= {"load_token": AsyncMock(return_value=token), "save_event": AsyncMock(side_effect=events.append)}
        exec(re.sub(r"s://\w+\.example\.com", server.url.removeprefix("http").rstrip("/"), shared + code), page)
        async with drm:
            await drm.add(page["resource"])
            yield drm, page


async def accept(request):
    await (socket := web.WebSocketResponse()).prepare(request)
    return socket


async def home(request):
    socket, requests = await accept(request), []
    await socket.send_json({"type": "auth_required"})
    token = (await socket.receive_json())["access_token"]
    await socket.send_json({"type": "auth_invalid" if token == "bad" else "auth_ok"})
    async for message in socket:
        if message.json() == {"id": 1, "type": "subscribe_events"}:
            await socket.send_json({"id": 1, "type": "result", "success": token == "good"})
            continue
        match message.json():
            case {"id": id, "type": "ping"}:
                await socket.send_json({"id": id, "type": "pong"})
            case {"id": id, "type": "get_states"}:
                await socket.send_json({"id": id, "type": "result", "success": True, "result": ["x" * 430] * 3000})
            case {"id": id, "type": "call_service", "target": {"entity_id": "light.hall"}}:
                await socket.send_json({"id": id, "type": "result", "success": True, "result": {"context": {}}})
            case {"id": id, "type": "call_service"}:
                error = {"code": "invalid_format", "message": "not a valid value"}
                await socket.send_json({"id": id, "type": "result", "success": False, "error": error})
            case other:
                requests.append(other)
        if len(requests) == 2:
            await socket.send_json({"type": "event"})
            for one in reversed(requests):
                await socket.send_json({"id": one["id"], "type": "result", "success": True, "result": one["type"]})
    return socket


def test_responses_reach_their_callers_in_any_order_on_each_connection():
    async def scenario():
        async with example("home", home) as (drm, page):
            for logins in (1, 2):
                await until(lambda logins=logins: page["load_token"].await_count == logins)
                results = await asyncio.gather(*(page["run_command"]("ann", type=name) for name in "xy"))
                assert results == ["x", "y"]
                with pytest.raises(Unavailable):
                    await drm.send("ann", '{"type": "unanswered"}', timeout=0.2)
                await drm.reconnect("ann")

    asyncio.run(scenario())


def test_ping_gets_its_pong_which_is_not_saved_as_an_event():
    async def scenario():
        async with example("home", home) as (_, page):
            assert await page["run_command"]("ann", type="ping") is None

            await asyncio.gather(*(page["run_command"]("ann", type=name) for name in "xy"))  # causes an event
            await until(lambda: page["events"])
            assert page["events"] == [{"type": "event"}]

    asyncio.run(scenario())


def test_customers_url_cannot_name_a_private_address():
    shared, *examples = (one.code for one in blocks("python") if one.page == "docs/websocket-logins.md")
    [code] = [one for one in examples if "def connect_home(" in one]
    page = {"drm": ResourceManager(cluster="docs", node="a")}
    exec(shared + code, page)

    with pytest.raises(ForbiddenAddress):
        AddressGuard.of(page["resource"]).check("home.example", ["127.0.0.1"])


def test_responses_arrive_while_the_database_is_down():
    async def scenario():
        async with example("home", home) as (_, page):
            page["save_event"].side_effect = ConnectionRefusedError
            results = await asyncio.gather(*(page["run_command"]("ann", type=name) for name in "xy"))
            await until(lambda: page["save_event"].await_count > 1)
            assert results == ["x", "y"]

    asyncio.run(scenario())


def test_rejected_command_and_large_response_raise_clear_errors_and_keep_the_connection():
    async def scenario():
        async with example("home", home) as (_, page):
            with pytest.raises(RuntimeError, match="bytes"):
                await page["run_command"]("ann", type="get_states")
            with pytest.raises(RuntimeError, match="not a valid value"):
                await page["turn_on"]("ann", "hall")
            await page["turn_on"]("ann", "light.hall")

            assert page["load_token"].await_count == 1

    asyncio.run(scenario())


def test_graphql_pings_are_answered_while_the_database_is_down():
    heard = []

    async def pinging(request):
        socket = await accept(request)
        for message in ({"type": "connection_ack"}, {"type": "next", "payload": {"data": 1}}, {"type": "ping"}):
            await socket.send_json(message)
        async for message in socket:
            heard.append(message.json()["type"])
        return socket

    async def scenario():
        async with example("graphql", pinging) as (_, page):
            page["save_event"].side_effect = ConnectionRefusedError
            await until(lambda: len(heard) == 3 and page["save_event"].await_count > 1)

    asyncio.run(scenario())

    assert heard == ["connection_init", "subscribe", "pong"]


@strawberry.type
class Query:
    ok: bool = True


@strawberry.type
class Subscription:
    @strawberry.subscription
    async def orders(self, info: strawberry.Info) -> AsyncGenerator[int]:
        if info.context["connection_params"]["token"] != "good":
            raise PermissionError("unauthorized")
        yield 1
        yield 2


class Shop(GraphQLView):
    async def on_ws_connect(self, context):
        if context["connection_params"]["token"] == "bad":
            raise ConnectionRejectionError
        return await super().on_ws_connect(context)


shop = Shop(schema=strawberry.Schema(Query, subscription=Subscription))


def test_graphql_subscription_delivers_and_is_renewed_when_it_completes():
    async def scenario():
        async with example("graphql", shop) as (_, page):
            await until(lambda: len(page["events"]) >= 4)
            assert page["events"][:4] == [{"orders": 1}, {"orders": 2}] * 2

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("name", "answer", "token", "cause"),
    [
        ("home", home, "bad", REVOKED),
        ("home", home, "limited", REVOKED),
        ("graphql", shop, "bad", "the server closed the connection with code 4403"),
        ("graphql", shop, "limited", "the subscription failed"),
    ],
)
def test_rejection_shows_as_failing_at_the_third_party(name, answer, token, cause):
    async def scenario():
        async with example(name, answer, token) as (drm, _):
            await until(lambda: drm.resource("ann")["failing_since"])
            return drm.resource("ann")

    row = asyncio.run(scenario())

    assert (row["origin"], row["cause"]) == ("third_party", cause)
