"""The manual's SQL and pool settings, unchanged, on a real PostgreSQL."""

import ast
import asyncio
import contextlib
import json
import re
import runpy
import subprocess
import sys
from collections import Counter

import psycopg
import pytest
from aiohttp import web

from pydrm import Permanent, Resource, ResourceManager, Webhook, Websocket
from pydrm.testing.ports import Ports
from tests.handlers.http_server import site
from tests.scenarios.docs.pages import ROOT, blocks
from tests.scenarios.docs.postgres_app import (
    Admin,
    assert_stores_each_message_once,
    code_with,
    node,
    printed_pool,
    printed_streams,
)
from tests.scenarios.docs.printed import PRINTED, printed
from tests.support.servers import postgres
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

TABLES = {"exactly-once:store": "events", "exactly-once:store_by_id": "messages", "recipes:on_quote": "quotes"}


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with postgres(tmp_path_factory.mktemp("postgres")) as server:
        yield f"postgresql://postgres@127.0.0.1:{server.port}/postgres"


@pytest.fixture
def admin(url):
    """The database has the tables of every page."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("drop schema if exists public, pydrm cascade; create schema public")
        connection.execute("".join(block.code for block in blocks("sql")))
        yield Admin(connection)


def test_django_example_has_the_printed_pool(monkeypatch):
    """test_failovers.py runs only the printed one."""
    monkeypatch.setenv("PGDATABASE", "inbox")
    monkeypatch.setattr(sys, "argv", ["manage.py", "runnode"])
    databases = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "inbox"}}
    exec(code_with("DATABASES"), {"DATABASES": databases})

    assert runpy.run_path(str(ROOT / "examples/django_inbox/settings.py"))["DATABASES"] == databases


def test_every_callback_with_sql_is_tested():
    found = {one.id for one in PRINTED if re.search(r"\b(sql|execute|executemany)\(", ast.unparse(one.function))}

    # The attempts' table and its driver aren't printed.
    assert found - {"webhooks:log_attempt"} == {*TABLES, "recipes:set_aside", "webhooks:relay"}


@pytest.mark.parametrize("id", TABLES)
def test_callback_survives_a_blocked_customer_and_dropped_connections(url, admin, id):
    async def scenario():
        pool, sql = printed_pool(url)
        printed(id).register(drm := node(), sql=sql, streams=printed_streams(drm, pool))
        async with pool:
            fields = {"on_message": printed(id).name, "on_connect": "resume"}
            await assert_stores_each_message_once(admin, drm, TABLES[id], **fields)

    asyncio.run(scenario())


@pytest.mark.parametrize("id", TABLES)
def test_feeds_with_equal_positions_are_each_stored_once_on_three_nodes(url, admin, id):
    """Each connection replays its feed, and adds one message."""
    feeds, connections = [f"{account}-{number}" for account in ("ann", "bob") for number in range(3)], Counter()

    async def replay(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        connections[feed := request.path.strip("/")] += 1
        for seq in range(connections[feed]):
            await socket.send_json({"id": str(seq), "seq": seq, "feed": feed})
        await socket.receive()
        return socket

    async def all_stored():
        expected = [f"{feed}:{seq}" for feed in feeds for seq in range(connections[feed])]
        await admin.until(f"select concat(data ->> 'feed', ':', data ->> 'seq') from {TABLES[id]}", expected)

    async def scenario():
        async with contextlib.AsyncExitStack() as stack:
            (server := await stack.enter_async_context(site())).answer = replay
            peers = {"a": f"127.0.0.1:{stack.enter_context(Ports()).reserve()}"}
            settings = {"cluster": "docs", "peers": peers, "lease_ttl": 60, "stall_timeout": 60, "even_after": 3600}
            nodes = []
            for name in "abc":
                own = {"bind": peers["a"]} if name == "a" else {"role": "worker"}
                pool, sql = printed_pool(url)
                drm = ResourceManager(node=name, **settings, **own)
                printed(id).register(drm, sql=sql, streams=printed_streams(drm, pool))
                await stack.enter_async_context(pool)
                nodes.append(await stack.enter_async_context(drm))
            fields = {"url": server.url.replace("http", "ws") + "{id}", "on_message": printed(id).name}
            fields["on_connect"] = "resume"
            await nodes[0].add(*(Websocket(feed, decode="json", **fields) for feed in feeds), timeout=PATIENCE_S)
            await until(lambda: len(connections) == len(feeds))
            await all_stored()

            await nodes[1].stop()
            await until(lambda: connections.total() > len(feeds))
            await until(lambda: all(row["state"] == "open" and row["holder"] != "b" for row in nodes[0].resources()))
            await all_stored()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("id", "command"),
    [("callbacks:store", "runnode"), ("batches:save_reviews", "runnode"), ("callbacks:store", "without a pool")],
)
def test_django_survives_a_blocked_customer_and_dropped_connections(url, admin, id, command):
    arguments = [sys.executable, "-m", "tests.scenarios.docs.postgres_app", url, id, command]

    result = subprocess.run(arguments, cwd=ROOT, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stderr


def test_only_invalid_data_is_set_aside(url, admin, pydrm_message):
    invalid = [{"seq": 1, "text": "\0"}, {"seq": "x"}, {"seq": 10**20}, {}, "ping"]

    async def scenario():
        pool, sql = printed_pool(url)
        on_quote = printed("recipes:on_quote").register(node(), sql=sql)
        async with pool:
            for data in invalid:
                with pytest.raises(Permanent):
                    await on_quote(pydrm_message(data))
            admin.execute("alter table quotes add forgotten int not null")
            with pytest.raises(psycopg.IntegrityError):
                await on_quote(pydrm_message({"seq": 2}))

    asyncio.run(scenario())

    assert list(map(json.loads, admin.column("select data from rejected order by at"))) == invalid


def test_outbox_publishes_each_commit_once(url, admin):
    insert = "insert into outbox (topic, body) values ('orders', %s)"
    received = []

    async def receive(request):
        received.append(await request.json())
        return web.Response()

    async def scenario():
        pool, sql = printed_pool(url)
        printed("webhooks:relay").register(drm := node(), sql=sql)
        async with pool, site() as server, drm:
            server.answer = receive
            fields = {"topics": "orders", "secret": "whsec_" + "A" * 32, "allow": ["127.0.0.1/32"], "ordered": True}
            await drm.add(Webhook("hook", url=server.url, **fields))

            # The connection drops between publishing and deleting.
            admin.execute(insert, ["1"])
            admin.execute("begin; select from outbox for update")
            await drm.add(Resource("outbox", kind="outbox"))
            await until(lambda: received)
            admin.drop_connections()
            admin.execute("commit")

            # An earlier row commits after a later one was published.
            with psycopg.connect(url) as late:
                late.execute(insert, ["3"])
                admin.execute(insert, ["2"])
                await until(lambda: 2 in received)
            await until(lambda: 3 in received)
            await admin.until("select number from outbox", [])

    asyncio.run(scenario())

    assert received == [1, 2, 3]
