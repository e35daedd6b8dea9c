"""`on_released` only gets what closing has left of `close_timeout`."""

import asyncio

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


@pytest.mark.parametrize(("close_s", "hook_s", "is_cancelled"), [(0, 1.2, False), (1, 1.2, True), (0, 10, True)])
@with_cluster
async def test_cancelled_hook_is_named_once(cluster, close_s, hook_s, is_cancelled):
    saved = []

    def register(drm):
        @drm.handler
        async def feed(hold):
            hold.ready()
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(close_s)

        @drm.on_released
        async def save(hold):
            await asyncio.sleep(hook_s)
            saved.append(hold.resource.id)

    drm = await cluster.start_node(register)
    await drm.add(Resource("r", kind="feed"))
    await asyncio.sleep(1)
    await drm.remove("r")
    await asyncio.sleep(3)

    assert saved == ([] if is_cancelled else ["r"])
    assert sum("on_released" in line for line in cluster.logged("callback.overdue")) == is_cancelled
