"""
Printed code that keeps something per customer or per process, with several resources per customer on three nodes.

OAuth is in tests/integrations, and the clean-up recipe in test_clean_up.py.
"""

import ast
import asyncio
import re
from collections import Counter, defaultdict
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from examples import exchange
from pydrm import HttpPoll, Resource, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks, imported_by
from tests.scenarios.docs.three_nodes import all_open, start_three, until
from tests.scenarios.sdks.vendors import Discord
from tests.support.waiting import collect_garbage

pytestmark = pytest.mark.slow

IDS = [f"{account}{number}" for account in ("ann", "bob") for number in range(3)]


def code_of(page, pattern):
    found = [one.code for one in blocks("python") if one.page == f"docs/{page}.md" and re.search(pattern, one.code)]
    assert found
    return "".join(found)


async def run_printed(cluster, page, pattern, address="127.0.0.1", **stand_ins):
    """Run the blocks that match *pattern* on three nodes. Return the nodes, and each one's globals."""
    code, copies = re.sub(r"s://[\w.]+", f"://{address}", code_of(page, pattern)), []
    code = code.replace("> 600", "> 30")  # the mailer's delay
    code = code.replace('"{link}",\n    values={"link": URL}', "URL")  # the server is local

    def register(drm):
        copies.append(imported_by(f"docs/{page}.md") | {"drm": drm, "books": {}} | stand_ins)
        exec(code, copies[-1])
        copies[-1]["time"] = SimpleNamespace(time=cluster.clock.wall)

    return await start_three(cluster, register), copies


def websockets(url, **fields):
    return [Websocket(id, url=url, budget=id[:3], values={"account": id[:3]}, **fields) for id in IDS]


def copies_of(resource):
    return [Resource.from_dict(resource.to_dict() | {"id": id, "budget": id[:3]}) for id in IDS]


async def accept(request):
    await (socket := web.WebSocketResponse()).prepare(request)
    return socket


async def stay_silent(request):
    await (socket := await accept(request)).receive()
    return socket


@with_cluster
async def test_fallback_is_chosen_per_resource_and_forgotten_at_its_removal(cluster):
    paths = defaultdict(list)

    async def respond(request):
        paths[id := request.headers["Id"]].append(request.path)
        return web.Response(status=500) if (id, request.path) == ("ann0", "/primary") else await stay_silent(request)

    nodes, copies = await run_printed(cluster, "recipes", "def fallback", await cluster.serve_http(respond))
    await nodes["a"].add(*websockets("ws://127.0.0.1", on_connect="fallback", headers={"Id": "{id}"}))
    await all_open(nodes["a"])
    assert paths == {id: ["/primary"] for id in IDS} | {"ann0": ["/primary", "/backup"]}

    await nodes["a"].remove(*IDS[:3])
    await asyncio.sleep(60)  # for cancelled timers, which refer to their hold
    collect_garbage()

    assert sum(len(copy["urls"]) for copy in copies) == 3


@with_cluster
async def test_customer_gets_one_mail_per_outage_of_several_resources(cluster):
    failing, mails, mailed, sockets = set(IDS[:3]), [], {}, {}

    async def respond(request):
        if (id := request.path.strip("/")) in failing:
            return web.Response(status=500)
        sockets[id] = await accept(request)
        await sockets[id].receive()
        return sockets[id]

    nodes, _ = await run_printed(
        cluster,
        "recipes",
        "def mailer",
        send_mail=AsyncMock(side_effect=lambda customer, text: mails.append(customer) or True),
        load_mailed=AsyncMock(side_effect=mailed.get),
        save_mailed=AsyncMock(side_effect=mailed.__setitem__),
    )
    drm = nodes["a"]
    await drm.add(*websockets(f"ws://{await cluster.serve_http(respond)}/{{id}}"), Resource("mailer", kind="mailer"))
    await asyncio.sleep(70)
    assert mails == ["ann"]

    failing.remove("ann0")  # the others are still failing
    await drm.move("mailer", "b" if drm.resource("mailer")["holder"] == "a" else "a")
    await asyncio.sleep(70)
    assert mails == ["ann"]

    failing.add("ann0")
    await sockets["ann0"].close()
    await asyncio.sleep(70)
    assert mails == ["ann", "ann"]


@with_cluster
async def test_daily_quota_is_shared_by_a_customers_polls(cluster):
    requests = Counter()

    async def respond(request):
        requests[request.path[1:4]] += 1
        return web.Response()

    drm, url = (await start_three(cluster, lambda drm: None))["a"], f"http://{await cluster.serve_http(respond)}/"
    await eval(compile(code_of("recipes", "86400"), "recipe", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), {"drm": drm})
    await drm.add(*(HttpPoll(id, url=url + id, interval=30, budget=id[:3]) for id in IDS))
    await asyncio.sleep(100)

    assert {row["holder"] for row in drm.resources()} == {"a", "b", "c"}
    assert requests["ann"] <= 3 < requests["bob"]  # one on each node


@with_cluster
async def test_books_move_with_their_resources(cluster):
    saved = {}

    async def save(id, book, token):
        saved[id] = book

    database = SimpleNamespace(load=AsyncMock(side_effect=lambda id: [*saved.get(id, []), id]), save=save)
    nodes, copies = await run_printed(cluster, "callbacks", r"books\[", database=database)
    await nodes["a"].add(*websockets(f"ws://{await cluster.serve_http(stay_silent)}"))
    await all_open(nodes["a"])
    moved = [*copies[1]["books"]]

    await nodes["b"].stop()
    await asyncio.sleep(10)

    assert copies[1]["books"] == {}
    assert copies[0]["books"] | copies[2]["books"] == {id: [id] * (2 if id in moved else 1) for id in IDS}


@with_cluster
async def test_home_assistant_responses_reach_their_callers_on_any_node(cluster):
    async def home(request):
        await (socket := await accept(request)).send_json({"type": "auth_required"})
        token = (await socket.receive_json())["access_token"]
        await socket.send_json({"type": "auth_ok"})
        async for message in socket:
            await asyncio.sleep(1)  # so that all connections have a request with the same id
            await socket.send_json({"id": message.json()["id"], "type": "result", "success": True, "result": token})
        return socket

    address, pattern = await cluster.serve_http(home), "def revoked|def connect_home"
    nodes, copies = await run_printed(
        cluster, "websocket-logins", pattern, address, load_token=AsyncMock(side_effect=str)
    )
    await nodes["a"].add(*copies_of(copies[0]["resource"]))
    await all_open(nodes["a"])

    results = await asyncio.gather(*(copy["run_command"](id, type="get_config") for copy in copies for id in IDS))

    assert results == IDS * 3


@with_cluster
async def test_each_discord_bot_stays_within_its_daily_identifies(cluster):
    """Each node counts for itself, and the failing bots move."""
    vendor, identifies = Discord(IDS, list), Counter()
    log_in = vendor._log_in

    async def reject_ann(account, login):
        identifies[account.name] += 1
        await (vendor.close(account, 4000) if account.name.startswith("ann") else log_in(account, login))

    vendor._log_in = reject_ann
    await cluster.cleanups.enter_async_context(vendor.serving())
    address, pattern = vendor.url.removeprefix("http://"), "def revoked|def connect_discord"
    load_token = AsyncMock(side_effect=lambda id: f"{id}-node")
    nodes, copies = await run_printed(cluster, "websocket-logins", pattern, address, load_token=load_token)
    await nodes["a"].add(*copies_of(copies[0]["resource"]))
    await asyncio.sleep(100)
    assert [identifies[id] for id in IDS[3:]] == [1] * 3
    identifies.clear()

    await asyncio.sleep(86400 / 1000 * 5)

    assert identifies.keys() == {*IDS[:3]}
    assert max(identifies.values()) <= 5


@with_cluster
async def test_exchange_example_keeps_the_orders_of_each_connection(cluster):
    counts = {}

    async def respond(request):
        if request.path.startswith("/keys"):
            return web.Response(text="key")
        await (socket := await accept(request)).receive()
        for number in range(3):
            await socket.send_json({"order": f"{request.headers['Id']}/{number}", "state": "open"})
            await asyncio.sleep(1)
        await socket.send_json({"event": "end of snapshot"})
        counts[request.headers["Id"]] = (await socket.receive_json())["orders"]
        await socket.receive()
        return socket

    address = await cluster.serve_http(respond)
    drm = (await start_three(cluster, lambda drm: exchange.set_up(drm, address)))["a"]
    fields = {"on_connect": "account", "on_message": "on_account", "decode": "json", "headers": {"Id": "{id}"}}
    await drm.add(*websockets(f"ws://{address}", **fields))
    await until(lambda: len(counts) == len(IDS))

    assert counts == dict.fromkeys(IDS, 3)
