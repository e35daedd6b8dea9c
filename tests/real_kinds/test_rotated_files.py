"""Polls and webhooks follow their secret files without a failed request."""

import asyncio
from itertools import pairwise

import pytest
from aiohttp import web

from pydrm import HttpPoll
from tests.handlers.webhook.customer import hook
from tests.real_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


async def serve(cluster):
    seen = []

    async def respond(request):
        seen.append(request.headers.get("Authorization"))
        return web.Response()

    return f"http://{await cluster.serve_http(respond)}/", seen


@pytest.mark.parametrize("kind", ["poll", "webhook"])
@with_cluster
async def test_request_has_the_newest_value_that_is_not_empty(cluster, tmp_path, kind):
    (file := tmp_path / "token").write_text("first")
    (url, seen), headers = await serve(cluster), {"Authorization": f"{{file:{file}}}"}
    drm = await cluster.start_node(lambda drm: None)
    await drm.add(
        HttpPoll("r", url=url, interval=20, headers=headers) if kind == "poll" else hook(url, headers=headers)
    )

    for number, following in enumerate(["second", "", "third", ""], 1):
        await drm.publish("orders", number)
        async with asyncio.timeout(25):
            while len(seen) < number:
                await asyncio.sleep(1)
        file.write_text(following)
        await asyncio.sleep(6)

    assert seen == ["first", "second", "second", "third"]
    assert cluster.records == []


@pytest.mark.parametrize("interval", [4, 10])
@with_cluster
async def test_rotation_keeps_the_schedule_and_the_cursor(cluster, tmp_path, interval):
    (file := tmp_path / "token").write_text("key-0")
    seen = []

    async def respond(request):
        seen.append((cluster.clock.now(), request.query["key"], int(request.query.get("after", 0))))
        file.write_text(f"key-{len(seen)}")
        return web.json_response(len(seen))

    async def following(response):
        return {"params": {"after": response.data}, "later": True}

    drm = await cluster.start_node(lambda drm: drm.on_message(following))
    url = f"http://{await cluster.serve_http(respond)}/?key={{file:{file}}}"
    await drm.add(HttpPoll("r", url=url, interval=interval, decode="json", next_request="following"))
    await asyncio.sleep(8 * interval)

    times, keys, cursors = zip(*seen, strict=True)
    assert max(later - earlier for earlier, later in pairwise(times)) < 1.6 * interval
    assert len(seen) in (8, 9) and cursors == tuple(range(len(seen)))
    assert len(set(keys)) >= 4
    assert cluster.records == []
