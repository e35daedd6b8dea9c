"""A source warns once when it removes webhooks that have undelivered events."""

import asyncio

import pytest
from aiohttp import web

from pydrm import Webhook
from pydrm.sources import unlisted
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.fixture(autouse=True)
def removed_by_the_next_list(monkeypatch):
    monkeypatch.setattr(unlisted, "UNLISTED_S", 0)


async def listed(cluster, ids: list[str]):
    """Start nodes a and b, with a source of the webhooks *ids* on b. All but "idle" have an undelivered event."""

    async def fail(request):
        return web.Response(status=500)

    class Hooks:
        async def fetch_resources(self):
            fields = {"secret": "whsec_" + "0" * 32, "allow": ["127.0.0.1/32"], "retry_schedule": [3600]}
            return [Webhook(id, url=f"http://{host}/", topics=id, **fields) for id in ids]

    host = await cluster.serve_http(fail)
    source = {"id": "hooks", "kind": "hooks", "allow_secrets": True, "max_shrink": 1.0}
    _, drm = await cluster.start_pair(lambda drm: drm.source("hooks")(Hooks), sources=[source])
    await drm.uncordon("b")
    await drm.move("hooks", "b")
    await drm.refresh("hooks")
    for id in ids:
        if id != "idle":
            await drm.publish(id, 1)
    await asyncio.sleep(1)
    return drm


@pytest.mark.slow
@with_cluster
async def test_removal_of_several_webhooks_is_one_warning(cluster):
    ids = ["stays", "ann", "bob", "cat", "dan", "eve", "idle"]
    drm = await listed(cluster, ids)

    for remaining in (6, 6, 1, 1, 1):
        del ids[remaining:]
        await drm.refresh("hooks")
        await asyncio.sleep(1)

    assert cluster.logged("webhook.dropped") == [
        "the source 'hooks' no longer lists 'ann', 'bob', 'cat' and 2 more webhooks: dropping the undelivered events; "
        "to suspend a customer, keep listing the webhook, and pause it resource=ann node=b"
    ]


@with_cluster
async def test_removal_after_a_move_warns(cluster):
    ids = ["stays", "ann", "bob"]
    drm = await listed(cluster, ids)

    ids.pop()
    await drm.move("hooks", "a")
    await asyncio.sleep(2)
    await drm.refresh("hooks")
    await asyncio.sleep(1)

    assert (drm.get("bob"), len(cluster.logged("webhook.dropped"))) == (None, 1)
