"""A poll or a Redis stream saves its own position. The application's checkpoints must not erase it."""

import asyncio

import pytest

from pydrm import Fenced, Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.built_in_kinds.server import Server
from tests.scenarios.built_in_kinds.trace import Trace


def register(drm, where, handled):
    @drm.on_message
    async def store(message):
        handled.extend(filter(None, [message.data["n"]]))
        if where == "note_checkpoint":
            message.note_checkpoint({"last": 1})
        elif where == "checkpoint":
            await message.checkpoint({"last": 1})

    @drm.on_message
    def store_blocking(message):
        handled.extend(filter(None, [message.data["n"]]))
        message.checkpoint(b"last")

    @drm.on_message("next")
    async def next_page(response):
        return {"params": {"after": response.data["n"]}} if response.data["n"] else {"later": True}

    async def note(hold):
        hold.note_checkpoint(None)

    if where.startswith("on_"):
        getattr(drm, where)(note)


async def start(cluster, kind, where, handled):
    server = Server(kind, Trace(0))
    address = await server.start(cluster)
    drm = await cluster.start_node(lambda drm: register(drm, where, handled))
    callback = "store_blocking" if where == "blocking" else "store"
    if kind == "http_poll":
        fields = {"url": f"http://{address}/", "headers": {"X-Credentials": "0"}, "interval": 1}
        fields |= {"on_response": callback, "next_request": "next"}
    else:
        fields = {"url": f"redis://{address}", "streams": "c", "start": "0", "on_message": callback}
    await drm.add(Resource("r", kind=kind, decode="json", **fields))
    return drm, server


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize("where", ["note_checkpoint", "checkpoint", "blocking", "on_assigned", "on_released"])
@pytest.mark.parametrize("kind", ["http_poll", "redis_stream"])
@with_cluster
async def test_checkpoint_of_the_application_is_ignored_with_one_warning(cluster, kind, where):
    handled = []
    drm, server = await start(cluster, kind, where, handled)

    for _ in range(3):
        server.add_message()
        await asyncio.sleep(5)
        await drm.pause("r")
        await asyncio.sleep(1)
        await drm.resume("r")

    [warning] = cluster.logged("checkpoint.ignored")
    assert handled == [1, 2, 3] and kind in warning


@with_cluster
async def test_ignored_checkpoint_still_reports_an_ended_hold(cluster):
    drm, _ = await start(cluster, "http_poll", "", [])
    await asyncio.sleep(1)
    hold = drm._node.agent.handle("r", drm.resource("r")["token"]).context.hold
    await drm.pause("r")
    await asyncio.sleep(1)

    with pytest.raises(Fenced):
        await hold.checkpoint(1)
