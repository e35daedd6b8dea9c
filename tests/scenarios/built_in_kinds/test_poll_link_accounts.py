"""What a changed value in a poll's URL does to its saved link."""

import asyncio
import json

import pytest
from aiohttp import web

from pydrm import HttpPoll
from pydrm.handlers.http_poll.position import PollPosition
from tests.scenarios.built_in_kinds.cluster import with_cluster

FOLLOWS = {"next_request": "follow"}
PAGES = {"next_page": "next", "max_pages": 1}


async def change_value(cluster, url, link, fields):
    """Change {v} from ann to bob, and return the next request. In *link*, {} stands for the first request."""
    asked = []

    async def respond(request):
        asked.append(request.raw_path)
        return web.json_response({"next": link.format(request.raw_path.removesuffix("&at=3"))})

    async def follow(response):
        return {"url": response.data["next"], "later": True}

    drm = await cluster.start_node(lambda drm: drm.on_message(follow))
    url = f"http://{await cluster.serve_http(respond)}{url}"
    for value in ("ann", "bob"):
        asked.clear()
        values = {"v": value, "same": "me"}
        await drm.add(HttpPoll("r", url=url, values=values, interval=60, decode="json", address_guard=False, **fields))
        await asyncio.sleep(150)
    return asked[0]


@pytest.mark.parametrize("name", ["account", "tenantId"])
@with_cluster
async def test_link_of_another_account_is_discarded(cluster, name):
    asked = await change_value(cluster, f"/e?{name}={{v}}", "{}&at=3", FOLLOWS)

    assert (asked, cluster.logged("stream.position_kept")) == (f"/e?{name}=bob", [])
    assert len(cluster.logged("poll.restarted")) == 1


@with_cluster
async def test_next_page_of_another_account_is_not_requested(cluster):
    assert await change_value(cluster, "/e?account={v}", "{}&at=3", PAGES) == "/e?account=bob"


def test_cursor_is_never_sent_with_another_account():
    saved = PollPosition("", 0.0, 0.0, target=json.dumps(["?account=ann&at=3", {}])).to_json("http://h/e?account=ann")

    adapted = PollPosition.read(saved).adapted("http://h/e?account=bob", "")

    assert ("keys" in saved, saved["accounts"], "account=ann" in adapted.target) == (False, ["account"], True)


@pytest.mark.parametrize(
    ("url", "link", "expected"),
    [
        ("/e?sig={v}", "{}&at=3", "/e?sig=ann&at=3"),
        ("/e?user={same}&user_token={v}", "{}&at=3", "/e?user=me&user_token=bob&at=3"),
        ("/e?user={same}&sig={v}", "/e?user=17&at=3", "/e?user=17&at=3"),
    ],
    ids=["unknown name", "rotated key", "the server's own name for the account"],
)
@with_cluster
async def test_link_is_kept_after_another_change(cluster, url, link, expected):
    asked = await change_value(cluster, url, link, FOLLOWS)

    assert (asked, cluster.logged("poll.restarted")) == (expected, [])
