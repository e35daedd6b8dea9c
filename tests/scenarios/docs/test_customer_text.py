"""With the manual's code, a customer's text arrives as it was entered, even if it looks like a template."""

import ast
import asyncio
import contextlib
import sqlite3
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource, Webhook
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks, imported_by

TEXTS = ["plain", "{env:APP_KEY}", "{{env:APP_KEY}}", "{node}", "{size:6}", "{", "{address_guard}", "{on_request}"]
ENTERED = {f"c{number}": text for number, text in enumerate(TEXTS)}
LOOPBACK = ["127.0.0.1/32"]
SIGNING_KEY = "whsec_" + "A" * 32


@pytest.fixture(autouse=True)
def app_key(monkeypatch):
    monkeypatch.setenv("APP_KEY", "not for customers")


def code_of(page, word):
    [code] = [block.code for block in blocks("python") if block.page == f"docs/{page}.md" and word in block.code]
    return code


async def serve_customers(cluster, scheme="ws"):
    """Return the URL of each customer, and a mapping that gets their requests."""
    requests = {}

    async def respond(request):
        requests[request.path[1:]] = request
        if scheme == "http":
            return web.Response()
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.receive()
        return socket

    address = await cluster.serve_http(respond)
    return {id: f"{scheme}://{address}/{id}?a=1&q={text}" for id, text in ENTERED.items()}, requests


async def texts_in(requests):
    await asyncio.sleep(5)
    return {id: request.query["q"] for id, request in requests.items()}


@with_cluster
async def test_guarded_websocket(cluster):
    urls, requests = await serve_customers(cluster)
    drm = await cluster.start_node(lambda drm: None)
    code = code_of("secrets", 'url="{link}"').replace("budget=", f"address_guard={LOOPBACK}, budget=")

    for id, url in urls.items():
        exec(code.replace("wss://customer.example/events", url).replace("customer-7", id), names := {})
        assert names["feed"]["link"] == url
        await drm.add(names["feed"])

    assert await texts_in(requests) == ENTERED
    assert cluster.logged("resource.remark") == []


@pytest.mark.slow
@pytest.mark.parametrize("allow_secrets", [True, False])
@with_cluster
async def test_source_of_the_clean_up_recipe(cluster, allow_secrets):
    urls, requests = await serve_customers(cluster)
    code = code_of("recipes", "load_customers()").replace("**link", f"**link, address_guard={LOOPBACK}")
    code = code.replace('source("customers")', f'source("customers", allow_secrets={allow_secrets})')

    def register(drm):
        load = AsyncMock(return_value=[(*row, False) for row in urls.items()])
        page = {"drm": drm, "load_customers": load, "on_event": drm.on_message("on_event")(AsyncMock())}
        exec(code, imported_by("docs/recipes.md") | page)

    await cluster.start_node(register)

    assert await texts_in(requests) == {id: text for id, text in ENTERED.items() if allow_secrets or "env" not in text}


@pytest.mark.slow
@pytest.mark.parametrize("allow_secrets", [True, False])
@with_cluster
async def test_source_class(cluster, allow_secrets, tmp_path):
    urls, requests = await serve_customers(cluster)
    with contextlib.closing(sqlite3.connect(tmp_path / "app.db")) as database, database:
        database.execute("create table customers (id, url)")
        database.executemany("insert into customers values (?, ?)", urls.items())
    [source] = [
        node
        for node in ast.parse(code_of("reference/sources", "def fetch_resources")).body
        if isinstance(node, ast.ClassDef)
    ]

    def register(drm):
        exec(ast.unparse(source), imported_by("docs/reference/sources.md") | {"drm": drm})

    drm = await cluster.start_node(register)
    fields = {
        "config": {"path": str(tmp_path / "app.db")},
        "defaults": {"kind": "websocket", "address_guard": LOOPBACK},
    }
    await drm.add(Resource("all", kind="source.database", allow_secrets=allow_secrets, **fields))

    assert await texts_in(requests) == {id: text for id, text in ENTERED.items() if allow_secrets or "env" not in text}


@with_cluster
async def test_webhook_with_headers_from_a_hook(cluster):
    urls, requests = await serve_customers(cluster, "http")

    async def load_link(id, refresh):
        return SimpleNamespace(access_token=ENTERED[id], signing_secret=SIGNING_KEY)

    code = code_of("secrets", "link.signing_secret")
    drm = await cluster.start_node(lambda drm: exec(code, {"drm": drm, "load_link": load_link}))
    await drm.add(Webhook(id, url=url, topics="t", on_request="customer", allow=LOOPBACK) for id, url in urls.items())
    await drm.publish("t", {})

    assert await texts_in(requests) == ENTERED
    assert {id: one.headers["Authorization"].removeprefix("Bearer ") for id, one in requests.items()} == ENTERED


@with_cluster
async def test_url_cannot_turn_off_the_proxy(cluster):
    direct, proxied = (AsyncMock(side_effect=lambda request: web.Response()) for _ in range(2))
    server, proxy = [f"http://{await cluster.serve_http(handler)}" for handler in (direct, proxied)]
    drm = await cluster.start_node(lambda drm: None)

    await drm.add(
        Webhook("hook", url=server + "/hook?{proxy}", topics="t", secret=SIGNING_KEY, allow=LOOPBACK, proxy=proxy),
        HttpPoll(
            "value",
            url="{link}",
            values={"link": server + "/value?{proxy}"},
            interval=2,
            proxy=proxy,
            address_guard=LOOPBACK,
        ),
        HttpPoll("doubled", url=server + "/doubled?{{proxy}}", interval=2, proxy=proxy),
    )
    await drm.publish("t", {})
    await asyncio.sleep(5)

    assert {call.args[0].path for call in proxied.await_args_list} == {"/hook", "/value", "/doubled"}
    direct.assert_not_awaited()
