"""A source with `keep_checkpoints` warns once when it removes webhooks that have undelivered events."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import web

from pydrm import Webhook
from tests.real_kinds.cluster import with_cluster


async def listed(cluster, ids: list[str], keep: object):
    """Start nodes a and b, with a source of the webhooks *ids* on b. All but "idle" have an undelivered event."""

    async def fail(request):
        return web.Response(status=500)

    class Hooks:
        async def fetch_resources(self):
            fields = {"secret": "whsec_" + "0" * 32, "allow": ["127.0.0.1/32"], "retry_schedule": [3600]}
            return [Webhook(id, url=f"http://{host}/", topics=id, **fields) for id in ids]

    host = await cluster.serve_http(fail)
    source = {"id": "hooks", "kind": "hooks", "allow_secrets": True, "max_shrink": 1.0, "keep_checkpoints": keep}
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
    drm = await listed(cluster, ids, "1d")

    for remaining in (6, 1, 1):
        del ids[remaining:]
        await drm.refresh("hooks")
        await asyncio.sleep(1)

    assert cluster.logged("webhook.dropped") == [
        "the source 'hooks' no longer lists 'ann', 'bob', 'cat' and 2 more webhooks: dropping the undelivered events, "
        "even if the webhook returns; to keep them, pause it instead resource=ann node=b"
    ]


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(("keep", "warnings"), [(90, 1), ("0s", 0), (None, 0)])
@with_cluster
async def test_first_list_after_a_move_only_warns_with_the_field(cluster, keep, warnings):
    """Every source keeps the checkpoints of the resources that this list removes."""
    ids = ["stays", "ann", "bob"]
    drm = await listed(cluster, ids, keep)

    ids.pop()
    await drm.move("hooks", "a")
    await asyncio.sleep(2)

    assert drm.get("bob") is None
    assert len(cluster.logged("webhook.dropped")) == warnings
