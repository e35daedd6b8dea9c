"""The cursor callback of docs/reference/http-poll.md, and the check of a `checkpoint_field` in docs/websocket.md."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpStream, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.printed import printed

pytestmark = pytest.mark.slow


class Feed:
    """Has pages of 100 items, gains *growth* items with each request, and always claims to have more."""

    def __init__(self, newest, growth=0):
        self.newest, self._growth = newest, growth
        self.requests, self.saved = 0, []

    async def follow(self, cluster, **fields):
        drm = await cluster.start_node(self._register)
        url = f"http://{await cluster.serve_http(self._respond)}/"
        callbacks = {"decode": "json", "on_change": "save", "next_request": "cursor"}
        await drm.add(HttpPoll("feed", url=url, interval=4, **callbacks, **fields))
        await asyncio.sleep(20)

    def _register(self, drm):
        printed("reference/http-poll:cursor").register(drm)

        @drm.on_message("save")
        async def save(response):
            self.saved += response.data["items"]

    async def _respond(self, request):
        self.requests += 1
        self.newest += self._growth
        items = [*range(int(request.query.get("since", 0)) + 1, self.newest + 1)[:100]]
        return web.json_response({"items": items, "last_id": max(items, default=None), "has_more": True})


@pytest.mark.parametrize(("backlog", "max_pages"), [(1500, None), (1550, None), (1550, 6)])
@with_cluster
async def test_cursor_callback_clears_a_backlog(cluster, backlog, max_pages):
    feed = Feed(backlog)

    await feed.follow(cluster, max_pages=max_pages)

    assert feed.saved == [*range(1, backlog + 1)]


@pytest.mark.parametrize("growth", [0, 99])
@with_cluster
async def test_cursor_callback_sends_one_request_per_poll_without_a_backlog(cluster, growth):
    feed = Feed(0, growth)

    await feed.follow(cluster)

    assert 4 <= feed.requests <= 7
    assert feed.saved == [*range(1, feed.newest + 1)]


@pytest.mark.parametrize(("kind", "scheme"), [(Websocket, "ws"), (HttpStream, "http")])
@with_cluster
async def test_checkpoint_shows_whether_its_field_matches(cluster, kind, scheme):
    messages = ['{"data": {"id": 41, "event.id": 42}}', *['{"type": "heartbeat"}'] * 200]
    paths = {"right": "data.id", "list": ["data", "event.id"], "dotted": "data.event.id", "object": "data"}

    async def respond(request):
        is_socket = kind is Websocket
        headers = {"Content-Type": "text/event-stream"}
        response = web.WebSocketResponse() if is_socket else web.StreamResponse(headers=headers)
        await response.prepare(request)
        for text in messages:
            await (response.send_str(text) if is_socket else response.write(f"id: 7\ndata: {text}\n\n".encode()))
        await asyncio.sleep(60)
        return response

    async def ignore(message):
        pass

    url = f"{scheme}://{await cluster.serve_http(respond)}/?after={{checkpoint}}"
    drm = await cluster.start_node(lambda drm: drm.on_message("ignore")(ignore))

    for id, path in paths.items():
        await drm.add(kind(id, url=url, on_message="ignore", decode="json", checkpoint_field=path))
    await asyncio.sleep(10)

    assert [drm.get_checkpoint(id) for id in paths] == [41, 42, None, None]
    assert sorted(record.resource for record in cluster.records) == ["dotted", "object"]
