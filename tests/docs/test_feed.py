"""The callbacks of "Follow a feed", at APIs that interrupt a backlog or can't continue it."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll
from pydrm.agent.handles.failure import DOUBLED_FIRST_S
from tests.docs.printed import printed
from tests.real_kinds.cluster import with_cluster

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
            printed("http-poll:save_events").register(drm, save_event=self.save)
            self.cursor = printed("http-poll:cursor").register(drm)
            drm.on_message("next", **policy)(cursor or self.cursor)

        drm = await cluster.start_node(register)
        url = f"http://{await cluster.serve_http(self.respond)}"
        fields = {"interval": interval, "decode": "json", "on_change": "events", "next_request": "next"}
        await drm.add(HttpPoll("feed", url=url, **fields))
        return drm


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
