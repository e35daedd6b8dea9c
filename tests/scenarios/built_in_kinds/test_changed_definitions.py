"""
A checkpoint belongs to the id, in every kind that has a position. A webhook's events end with the webhook.

`test_poll_cursors.py` has the rules that only polls have.
"""

import asyncio
from types import SimpleNamespace

import pytest
from aiohttp import web

from pydrm import HttpSource, Resource, Webhook
from pydrm.sources.unlisted import UNLISTED_S
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.server import Server

HTTP = {"headers": {"X-Credentials": "1"}, "decode": "json", "address_guard": False}
FEEDS = {
    "websocket": {
        "url": "ws://{host}/?after={checkpoint}",
        "checkpoint_field": "n",
        "checkpoint_start": "0",
        "on_message": "save",
        **HTTP,
    },
    "http_stream": {"url": "http://{host}/", "on_message": "save", **HTTP},
    "http_poll": {"url": "http://{host}/", "interval": 1, "next_request": "next", **HTTP},
    "redis_stream": {"url": "redis://{host}", "streams": "c", "start": "0", "on_message": "save"},
    "custom": {"url": "{host}"},
}


class Accounts:
    """Two servers of one kind: the old account has two messages, and the new one four."""

    def __init__(self, kind):
        self.kind, self.hosts, self._newest, self._saved = kind, {}, {}, []

    async def start(self, cluster):
        for account, newest in (("old", 2), ("new", 4)):
            server = Server(self.kind, SimpleNamespace(note=lambda text: None, latency_s=lambda: 0))
            host = self.hosts[account] = await server.start(cluster)
            server.newest = self._newest[host] = newest
        self.drm = await cluster.start_node(self._register)

    async def add(self, id, account, *, edits_url=False):
        """Return the messages that arrive. The account is a value, or with *edits_url* part of the URL's text."""
        fields = FEEDS[self.kind] | {"host": self.hosts[account]}
        if edits_url:
            fields["url"] = fields["url"].replace("{host}", fields["host"])
        return await self.messages_after(self.drm.add(Resource(id, kind=self.kind, **fields)))

    async def messages_after(self, change):
        self._saved.clear()
        await change
        await asyncio.sleep(8)
        return [*self._saved]

    def _register(self, drm):
        @drm.on_message("save")
        async def save(message):
            self._saved.append(int(message.data.get("n") or message.data[b"n"]))

        @drm.on_message("next")
        async def next_request(response):
            if response.data["n"] is None:
                return {"later": True}
            await save(response)
            return {"params": {"after": response.data["n"]}, "later": True}

        @drm.handler("custom")
        async def custom(hold):
            newest = self._newest[hold.resource["host"]]
            self._saved += range((hold.last_checkpoint or 0) + 1, newest + 1)
            await hold.checkpoint(newest)
            hold.ready()
            await asyncio.Future()


@pytest.mark.slow
@pytest.mark.parametrize("kind", FEEDS)
@pytest.mark.parametrize("edits_url", [False, True], ids=["value", "text"])
@with_cluster
async def test_another_account_needs_another_id_or_a_cleared_checkpoint(cluster, kind, edits_url):
    accounts = Accounts(kind)
    await accounts.start(cluster)
    assert await accounts.add("r", "old") == [1, 2]

    assert await accounts.add("r", "new", edits_url=edits_url) == [3, 4]
    assert [record.event_name for record in cluster.records] == ["stream.position_kept"]
    assert await accounts.messages_after(accounts.drm.clear_checkpoint("r")) == [1, 2, 3, 4]
    assert await accounts.add("other", "new") == [1, 2, 3, 4]


@pytest.mark.parametrize("kind", ["websocket", "http_stream"])
@with_cluster
async def test_edit_that_cannot_name_another_feed_is_not_logged(cluster, kind):
    accounts = Accounts(kind)
    await accounts.start(cluster)
    await accounts.add("r", "old")

    edited = Resource.from_dict(accounts.drm.get("r").to_dict() | {"open_timeout": 7, "plan": "gold"})

    assert await accounts.messages_after(accounts.drm.add(edited)) == []
    assert not cluster.records


@pytest.mark.slow
@pytest.mark.parametrize("kind", FEEDS)
@with_cluster
async def test_checkpoint_is_removed_with_its_resource(cluster, kind):
    accounts = Accounts(kind)
    await accounts.start(cluster)
    await accounts.add("r", "old")

    await accounts.drm.remove("r")

    assert await accounts.add("r", "new") == [1, 2, 3, 4]


@with_cluster
async def test_http_source_does_not_use_the_validators_of_another_url(cluster):
    """A source has no cursor, so it lists the new account without being cleared."""

    async def respond(request):
        if "If-None-Match" in request.headers:
            return web.Response(status=304)
        return web.json_response([{"id": request.path[1:], "kind": "idle"}], headers={"ETag": '"1"'})

    async def idle(hold):
        await asyncio.Future()

    drm, host = await cluster.start_node(lambda drm: drm.handler("idle")(idle)), await cluster.serve_http(respond)

    for account in ("old", "new"):
        await drm.add(HttpSource("list", url=f"http://{host}/{account}", max_shrink=1.0))
        await asyncio.sleep(5)
        assert {row["id"] for row in drm.resources()} == {"list", account}


@pytest.mark.costly
@pytest.mark.parametrize(("keep", "warnings"), [("1d", 1), (0, 0)])
@with_cluster
async def test_source_that_keeps_checkpoints_warns_once_about_dropped_events(cluster, keep, warnings):
    ids, fields = ["ann", "bob", "cat"], {"url": "https://x.example/", "secret": "whsec_" + "0" * 32}

    class Hooks:
        async def fetch_resources(self):
            return [Webhook(id, topics=id, **fields) for id in ids]

    source = {"id": "hooks", "kind": "hooks", "allow_secrets": True, "keep_checkpoints": keep}
    _, drm = await cluster.start_pair(lambda drm: drm.source("hooks")(Hooks), sources=[source])
    await drm.refresh("hooks")
    await drm.pause(*ids)
    for id in ids:
        await drm.publish(id, 1)
    await drm.remove(ids.pop())
    ids.pop()
    await drm.refresh("hooks")
    await asyncio.sleep(2)
    assert cluster.logged("webhook.dropped") == []

    await asyncio.sleep(UNLISTED_S + 100 if keep else 0)

    assert ["'bob'" in text for text in cluster.logged("webhook.dropped")] == [True] * warnings
