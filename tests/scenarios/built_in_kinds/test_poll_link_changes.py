"""What a change of the URL does to a saved link. A changed value has the effect of the same literal edit."""

import asyncio

import pytest
from aiohttp import web

from pydrm import HttpPoll
from tests.scenarios.built_in_kinds.cluster import with_cluster

forms = pytest.mark.parametrize("form", ["value", "text"])


class Feed:
    """
    A server whose responses have *link*, in which "{}" stands for the request's path and query at its first page.

    Attributes:
        asked: The path and the query of each request since the last call of `poll`.
    """

    def __init__(self, link):
        self.asked, self._link = [], link

    async def respond(self, request):
        self.asked.append(request.raw_path)
        return web.json_response({"next": self._link.format(request.raw_path.removesuffix("&at=3"))})

    def register(self, drm):
        @drm.on_message("follow")
        async def follow(response):
            return {"url": response.data["next"], "later": True}

    async def start(self, cluster, **settings):
        self.drm, self.host = (
            await cluster.start_node(self.register, **settings),
            await cluster.serve_http(self.respond),
        )

    async def poll(self, url, value, form="value", *, interval=60, **fields):
        url = f"http://{self.host}{url if form == 'value' else url.replace('{v}', value)}"
        fields = {"interval": interval, "decode": "json", "next_request": "follow", "address_guard": False} | fields
        self.asked.clear()
        await self.drm.add(HttpPoll("feed", url=url, values={"v": value}, **fields))
        await asyncio.sleep(2.5 * interval)

    async def as_saved_by_0_12_0(self):
        await self.drm.pause("feed")
        await asyncio.sleep(2)
        position = {name: value for name, value in self.drm.get_checkpoint("feed").items() if name != "scope"}
        await self.drm.set_checkpoint("feed", position)


def events(cluster):
    return [record.event_name for record in cluster.records]


@forms
@pytest.mark.parametrize(
    ("url", "link"),
    [
        ("/e?account={v}", "{}&at=3"),
        ("/e?account={v}", "/delta?token=opaque"),
        ("/e?login={v}", "/delta?token=opaque"),
        ("/e?from={v}", "{}&at=3"),
        ("/{v}/e", "/delta?token=opaque"),
    ],
)
@with_cluster
async def test_link_of_another_account_is_discarded(cluster, url, link, form):
    feed = Feed(link)
    await feed.start(cluster)
    await feed.poll(url, "ann", form)

    await feed.poll(url, "bob", form)

    assert feed.asked[0] == url.format(v="bob")
    assert "ann" not in str(feed.asked)
    assert events(cluster) == ["poll.restarted"]


@forms
@pytest.mark.parametrize(
    ("url", "link", "old", "new", "sent"),
    [
        ("/e?a=1&limit={v}", "{}&at=3", "10", "50", "/e?a=1&limit=10&at=3"),
        ("/e?a=1&api_key={v}", "{}&at=3", "old", "new", "/e?a=1&api_key=new&at=3"),
        ("/e?access_token={v}", "/delta?at=3", "s3cret1", "s3cret2", "/delta?at=3"),
        ("/bot{v}/e", "?at=3", "old", "new", "/botnew/e?at=3"),
        ("/e?since={v}", "?since=3", "2027-01-01", "2027-01-02", "/e?since=3"),
        ("/e?from={v}", "/delta?at=3", "2027-01-01", "2027-01-02", "/delta?at=3"),
    ],
)
@with_cluster
async def test_link_of_the_same_feed_is_kept(cluster, url, link, old, new, sent, form):
    feed = Feed(link)
    await feed.start(cluster)
    await feed.poll(url, old, form)

    await feed.poll(url, new, form)

    assert set(feed.asked) == {sent}
    assert events(cluster) == ["stream.position_kept"]


@forms
@with_cluster
async def test_link_is_kept_with_another_host_and_a_rotated_secret(cluster, form, monkeypatch):
    feed, url = Feed("/delta?at=3"), "/e?account={v}&appid={env:APP_ID}"
    monkeypatch.setenv("APP_ID", "first")
    await feed.start(cluster, readable_variables=["APP_ID"])
    await feed.poll(url, "ann", form)

    monkeypatch.setenv("APP_ID", "second")
    feed.host = await cluster.serve_http(feed.respond)
    await feed.poll(url, "ann", form)

    assert set(feed.asked) == {"/delta?at=3"}


@with_cluster
async def test_next_page_of_another_account_is_not_requested(cluster):
    feed, fields = Feed("{}&at=3"), {"next_request": None, "next_page": "next", "max_pages": 1, "interval": 3600}
    await feed.start(cluster)
    await feed.poll("/e?account={v}", "ann", **fields)

    await feed.poll("/e?account={v}", "bob", **fields)

    assert feed.asked[0] == "/e?account=bob"


@pytest.mark.parametrize("interval", [1, 60])
@pytest.mark.parametrize("key", ["old", "new"])
@with_cluster
async def test_upgrade_keeps_a_link_until_the_account_changes(cluster, key, interval):
    feed, url = Feed("{}&at=3"), "/e?account=ann&key={v}"
    await feed.start(cluster)
    await feed.poll(url, "old", interval=interval)
    await feed.as_saved_by_0_12_0()

    await feed.poll(url, key, interval=interval)
    await feed.drm.resume("feed")
    await asyncio.sleep(3 * interval)
    assert set(feed.asked) == {f"/e?account=ann&key={key}&at=3"}
    assert "scope" in feed.drm.get_checkpoint("feed")

    await feed.poll(f"/e?account={{v}}&key={key}", "bob", interval=interval)
    assert feed.asked[-1] == f"/e?account=bob&key={key}&at=3"
