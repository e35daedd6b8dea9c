"""A resource stays on its node while its handler sets `Hold.stays` or a callback is retried, and only for that long."""

import asyncio
from types import SimpleNamespace

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import run


async def start(cluster):
    """Return an app whose resource is on node a, and could move to b. Its database is down."""
    app = SimpleNamespace(is_down=True, saved=[])

    async def save(message):
        if app.is_down:
            raise ConnectionError("the database is down")
        app.saved.append(message.data)

    async def handler(hold):
        app.hold, app.deliver = hold, hold.deliverer("save")
        hold.ready()
        await asyncio.Event().wait()

    def register(drm):
        drm.on_message("save", on_error="retry")(save)
        drm.handler("sdk", handler)

    drm, _ = await cluster.start_pair(register)
    await drm.add(Resource("r", kind="sdk"))
    await asyncio.sleep(1)
    await drm.uncordon("b")
    assert app.hold.node == "a"
    return app


@pytest.mark.parametrize("disconnects_first", [True, False])
def test_retried_message_keeps_the_resource_although_the_handler_clears_stays(disconnects_first):
    async def scenario(cluster):
        app = await start(cluster)
        if disconnects_first:
            app.hold.retrying("disconnected")
        await app.deliver("order")
        await asyncio.sleep(1)
        app.hold.stays = False
        if not disconnects_first:
            app.hold.retrying("disconnected")

        await asyncio.sleep(30)
        assert app.hold.node == "a"

        app.is_down = False
        await asyncio.sleep(11)
        assert app.saved == ["order"]

    run(scenario)


@pytest.mark.parametrize(("stays", "holder"), [(True, "a"), (False, "b")])
def test_end_of_the_retries_keeps_the_value_that_the_handler_has_set_meanwhile(stays, holder):
    async def scenario(cluster):
        app = await start(cluster)
        app.hold.stays = not stays
        await app.deliver("order")
        await asyncio.sleep(1)
        app.hold.stays = stays
        app.is_down = False
        await asyncio.sleep(11)

        app.hold.retrying("disconnected")
        await asyncio.sleep(30)

        assert app.hold.node == holder

    run(scenario)
