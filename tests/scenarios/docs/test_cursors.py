"""The manual's recipe for polls and custom kinds, on PostgreSQL."""

import asyncio
import logging
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from aiohttp import web
from psycopg.types.json import Jsonb

from pydrm import OutgoingRequest, Resource
from pydrm.integrations.postgres import Database
from pydrm.testing.recorded import RecordedHold
from tests.handlers.http_server import site
from tests.integrations.streams_database import new_tables, servers
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.postgres_app import code_with, node
from tests.support.waiting import collect_garbage

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

STORED = "select seq from events"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    with servers(tmp_path_factory) as urls:
        yield urls


@pytest.fixture
def admin(urls):
    [table] = [block.code for block in blocks("sql") if "create table cursors" in block.code]
    with new_tables(urls, table) as admin:
        yield admin


async def save_items(connection, id, items):
    await connection.execute("insert into events (seq) select unnest(%s::bigint[])", [items])


@pytest.fixture
async def page(urls, admin):
    async with Database(urls["pooled"]) as database:
        names = {"database": database, "sql": database.sql, "save_items": save_items, "Jsonb": Jsonb}
        names |= {"drm": node(), "asyncio": asyncio}
        for text in ["def load_cursor", "def add_cursor", "on_response=save_changes", 'body = {"cursor": cursor}']:
            exec(code_with(text), names)
        yield SimpleNamespace(**names)


@pytest.fixture
async def feed(page):
    """Pages of three of the numbers up to 10, with one ETag. `on_page` is called with each page's offset."""
    feed = SimpleNamespace(on_page=lambda offset: None)

    async def answer(request):
        asked = await request.json() if request.method == "POST" else request.query
        feed.on_page(offset := int(asked.get("cursor") or 0))
        if "If-None-Match" in request.headers:
            return web.Response(status=304)
        items = list(range(1, 11))[offset : offset + 3]
        body = {"items": items, "cursor": str(items[-1]) if items else None, "has_more": offset + 3 < 10}
        return web.json_response(body, headers={"ETag": '"10"'})

    async with site() as server, page.drm:
        server.answer, feed.url = answer, server.url
        yield feed


def poll(page, feed):
    return Resource.from_dict(page.poll.to_dict() | {"id": "r", "url": feed.url, "interval": 0.1})


def restore(admin, offset):
    admin.execute(f"delete from events where seq > {offset}; update cursors set cursor = '{offset}', version = default")


@pytest.mark.parametrize("offset", [0, 9])
async def test_quiet_poll_fetches_lost_commits_again(page, feed, admin, offset):
    await page.drm.add(poll(page, feed))
    await admin.until(STORED, range(1, 11))

    restore(admin, offset)

    await admin.until(STORED, range(1, 11))


@pytest.mark.parametrize("has_row", [True, False])
@pytest.mark.parametrize("is_poll", [True, False])
async def test_page_is_refused_if_commits_are_lost_during_its_request(page, feed, admin, is_poll, has_row):
    def lose_once(offset):
        if offset == 6:
            feed.on_page = lambda offset: None
            restore(admin, 3) if has_row else admin.execute("truncate events, cursors")

    feed.on_page = lose_once
    await page.drm.add(poll(page, feed) if is_poll else Resource("r", kind="changes", url=feed.url))

    await admin.until(STORED, range(1, 11))


@pytest.mark.parametrize("cursor", [None, "next", {"sync": 1, "page": 2}], ids=str)
async def test_late_write_and_repeated_call_are_refused_even_if_the_cursor_is_unchanged(page, admin, caplog, cursor):
    await page.save_page("r", [1], cursor, (await page.load_cursor("r"))[1])
    loaded, version = await page.load_cursor("r")

    await page.save_page("r", [2], cursor, version)
    await page.save_page("r", [3], cursor, version)

    assert (loaded, admin.column(STORED)) == (cursor, [1, 2])
    assert "not saving a page of r" in caplog.text


async def test_page_is_saved_although_postgres_cannot_store_some_characters(page, admin):
    async def save_json(connection, id, items):
        await connection.execute("update cursors set cursor = %s", [Jsonb(items)])

    page.save_page.__globals__["save_items"] = save_json

    await page.save_page("r", [{"a\0": ["\ud83d", "é\0", 1]}], None, (await page.load_cursor("r"))[1])

    assert admin.column("select cursor from cursors") == [[{"a\ufffd": ["\ufffd", "é\ufffd", 1]}]]


async def test_former_holds_are_forgotten(page):
    for _ in range(3):
        current = RecordedHold(Resource("r", kind="http_poll"))
        await page.add_cursor(OutgoingRequest("", {}, current))

    collect_garbage()

    assert list(page.loaded) == [current]


async def test_warning_does_not_configure_the_root_logger(page):
    with patch.object(logging.root, "handlers", []):
        await page.save_page("unknown", [1], None, None)

        assert logging.root.handlers == []


async def test_failed_page_keeps_the_cursor(page, admin):
    before = await page.load_cursor("r")

    with pytest.raises(Exception, match="bigint"):
        await page.save_page("r", ["invalid"], "next", before[1])

    assert await page.load_cursor("r") == before
