"""The recipes that keep a cursor, at APIs that interrupt a backlog or can't continue it."""

import asyncio
import json

import aiohttp
import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource
from pydrm.agent.handles.outcomes.failure import DOUBLED_FIRST_S
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.printed import printed

pytestmark = pytest.mark.slow


class Api:
    """A feed of the numbers from 1 to `total`. `edit` may change each page, and `statuses` are the next ones."""

    def __init__(self, total):
        self.total, self.statuses, self.edit = total, [], lambda page: page
        self.asked, self.stored, self.save_errors = [], [], 0

    async def respond(self, request):
        if self.statuses and (status := self.statuses.pop(0)) != 200:
            return web.Response(status=status)
        self.asked.append(since := int(request.query.get("since", 0)))
        items = [*range(since + 1, self.total + 1)[:100]]
        return web.json_response(self.edit({"items": items, "last_id": max(items, default=None)}))

    async def save(self, item):
        if item == 201 and self.save_errors:
            self.save_errors -= 1
            raise OSError("the database is down")
        self.stored.append(item)

    async def follow(self, cluster, cursor=None, interval=5, **policy):
        def register(drm):
            printed("reference/http-poll:save_events").register(drm, save_event=self.save)
            self.cursor = printed("reference/http-poll:cursor").register(drm)
            drm.on_message("next", **policy)(cursor or self.cursor)

        drm = await cluster.start_node(register)
        url = f"http://{await cluster.serve_http(self.respond)}"
        fields = {"interval": interval, "decode": "json", "on_change": "save_events", "next_request": "next"}
        await drm.add(HttpPoll("feed", url=url, **fields))
        return drm

    async def follow_in_a_handler(self, cluster):
        """Run the recipe "Poll with a large cursor, or one in the body"."""
        cursors = [None]

        async def respond(request):
            get = request.clone()
            response = await self.respond(get.clone(rel_url=f"/?since={(await request.json())['cursor'] or 0}"))
            if response.status != 200:
                return response
            page = json.loads(response.text)
            return web.json_response(page | {"cursor": page["last_id"], "has_more": len(page["items"]) == 100})

        async def load_cursor(id):
            return cursors[-1], len(cursors)

        async def save_page(id, items, cursor, version):
            self.stored += items
            cursors.append(cursor)

        names = {"aiohttp": aiohttp, "load_cursor": load_cursor, "save_page": save_page}
        drm = await cluster.start_node(lambda drm: printed("recipes:changes").register(drm, **names))
        await drm.add(Resource("feed", kind="changes", url=f"http://{await cluster.serve_http(respond)}"))
        return drm, cursors


@pytest.mark.parametrize("fault", [400, 403, 500, "database"])
@with_cluster
async def test_backlog_continues_at_the_page_that_failed(cluster, fault):
    api = Api(450)
    api.save_errors, api.statuses = (4, []) if fault == "database" else (0, [200, 200, *[fault] * 4])
    await api.follow(cluster)
    await asyncio.sleep(60)

    assert api.stored == [*range(1, 451)]
    assert api.asked == sorted(api.asked)


@with_cluster
async def test_failures_of_different_pages_do_not_add_up(cluster):
    api = Api(500)
    api.statuses = [200, 500] * 4
    await api.follow(cluster, interval=3600)
    await asyncio.sleep(6 * DOUBLED_FIRST_S)

    assert len(api.stored) == 500


@with_cluster
async def test_empty_page_may_advance_the_cursor(cluster):
    api = Api(350)
    api.edit = lambda page: page | {"items": [item for item in page["items"] if item > 200]}
    await api.follow(cluster)
    await asyncio.sleep(30)

    assert api.stored == [*range(201, 351)]
    assert not cluster.records


@pytest.mark.parametrize("on_error", ["skip", "retry"])
@pytest.mark.parametrize("was_stuck", [False, True])
@with_cluster
async def test_feed_is_failing_while_its_cursor_does_not_advance(cluster, on_error, was_stuck):
    async def cursor(response):
        return await api.cursor(response) | {"keep": keep}

    api, keep = Api(350), not was_stuck
    api.edit = lambda page: page | {"last_id": 100}
    drm = await api.follow(cluster, cursor, on_error=on_error)
    await asyncio.sleep(10)
    keep = True
    await asyncio.sleep(80)
    assert drm.resource("feed")["cause"] == "the feed's cursor doesn't advance"

    api.edit = lambda page: page
    await asyncio.sleep(30)

    assert api.stored[-1] == 350
    assert not drm.resource("feed")["failing_since"]


@pytest.mark.parametrize(("last_id", "since"), [(0, 0), ("0", 0), (None, -1), ("", -1)])
@with_cluster
async def test_zero_is_a_cursor_but_null_and_an_empty_string_are_not(cluster, last_id, since):
    api, ids = Api(1), iter([-1])
    api.edit = lambda page: page | {"last_id": next(ids, last_id)}
    await api.follow(cluster)
    await asyncio.sleep(30)

    assert api.asked[1:4] == [-1, since, since]
    assert not cluster.records


@pytest.mark.parametrize(("last_id", "saved"), [(0, 0), (None, 250), ("", 250)])
@with_cluster
async def test_handler_keeps_its_cursor_through_a_quota_and_an_empty_page(cluster, last_id, saved):
    api = Api(250)
    api.statuses = [200, 403, 200, 400]
    api.edit = lambda page: page if page["items"] else page | {"last_id": last_id}
    _, cursors = await api.follow_in_a_handler(cluster)
    await asyncio.sleep(110)

    assert cursors == [None, 100, 200, 250, saved]
    assert api.stored == [*range(1, 251)]


@with_cluster
async def test_handler_is_failing_and_backs_off_while_its_cursor_does_not_advance(cluster):
    api = Api(350)
    api.edit = lambda page: page | {"last_id": 100} if len(api.asked) < 100 else page
    drm, _ = await api.follow_in_a_handler(cluster)
    await asyncio.sleep(60)
    assert len(api.asked) < 100
    assert drm.resource("feed")["failing_since"]
    assert "the cursor doesn't advance" in drm.resource("feed")["detail"]

    api.edit = lambda page: page
    await asyncio.sleep(120)

    assert api.stored[-1] == 350
    assert not drm.resource("feed")["failing_since"]
