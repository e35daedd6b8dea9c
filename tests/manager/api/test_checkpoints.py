"""`set_checkpoint`: the values that each kind accepts, and the messages that follow."""

import asyncio
import re

import pytest
from redis.asyncio import Redis

from pydrm import InvalidResource, Permanent, RedisStream, Resource, ResourceManager
from pydrm.core.commands.resources import AddResources, RemoveResources, SetCheckpoint
from pydrm.core.state.records.definitions import Definition
from pydrm.manager.api.checkpoints import checkpoint_of
from tests.core.decide.resources.feed import FEED, bring, handle
from tests.core.timed_cluster import timed_cluster
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import ThirdParty
from tests.support.servers import redis_server
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize("batch", [None, 10])
@pytest.mark.parametrize("bad", ["orders", "refunds"])
def test_skipping_the_entry_in_the_status_keeps_all_others(bad, batch, tmp_path):
    """The first entry of a failing batch may be good, so the status must not offer to skip it."""
    drm = ResourceManager(cluster="test", node="a", lease_ttl=30)
    streams, stored = ["orders", "refunds"], set()
    entries = [(stream, f"{n}-0") for stream in streams for n in range(1, 5)]

    @drm.on_message(on_error="retry", batch=batch)
    async def store(given):
        keys = {(entry.stream, entry.entry_id) for entry in (given if batch else [given])}
        if (bad, "2-0") in keys:
            raise ValueError("malformed")
        stored.update(keys)

    async def scenario(port):
        async with Redis(port=port) as redis, drm:
            for stream, id in entries:
                await redis.xadd(stream, {"n": 1}, id=id)
            await drm.add(
                RedisStream("r", url=f"redis://127.0.0.1:{port}", streams=streams, start="0", on_message="store")
            )
            await until(lambda: "set the checkpoint" in drm.resource("r")["detail"])
            [(id, stream)] = re.findall(r"entry (\S+) of '(\w+)'", drm.resource("r")["detail"])
            assert (stream, id) == (bad, "2-0")

            with pytest.raises(InvalidResource, match=r"ids for any of \['orders', 'refunds'\]"):
                await drm.set_checkpoint("r", id)
            await drm.set_checkpoint("r", {stream: id})
            await until(lambda: entries[-1] in stored)

    with redis_server(tmp_path) as server:
        asyncio.run(scenario(server.port))

    assert set(entries) - stored == {(bad, "2-0")}


async def read_all(cluster, kind):
    """Return a node whose resource "r" has read everything, its fields, and a list of the messages from then on."""
    messages = []

    async def store(message):
        messages.append(message)

    server = ThirdParty(kind, None)
    fields = await server.start()
    fields |= {"interval": 3600, "on_change": "store"} if kind == "http_poll" else {"on_message": "store"}
    cluster.cleanups.callback(server.close)
    drm = await cluster.start_node(lambda drm: drm.on_message(store))
    await drm.add(Resource("r", kind=kind, **fields))
    await until(lambda: messages)
    await asyncio.sleep(10)
    messages.clear()
    return drm, fields, messages


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("http_poll", [41, "?after=41", {"params": {"after": 41}}, {"definition": "d", "target": "41"}, [], b""]),
        ("redis_stream", [41, "41", "$", {"c": 41}, {"typo": "1-0"}, {"marks": {"c": "1-0"}}, [], b""]),
    ],
)
@with_cluster
async def test_value_that_would_be_ignored_changes_nothing(cluster, kind, values):
    drm, _, messages = await read_all(cluster, kind)
    before = drm.get_checkpoint("r"), drm.resource("r")["token"]

    for value in values:
        with pytest.raises(InvalidResource, match="must be"):
            await drm.set_checkpoint("r", value)
    await asyncio.sleep(10)

    assert (drm.get_checkpoint("r"), drm.resource("r")["token"], messages) == (*before, [])


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(
    ("kind", "value", "count"),
    [
        ("http_poll", {}, 1),
        ("redis_stream", {}, 2),
        ("redis_stream", "0-0", 2),
        ("redis_stream", "1-0", 1),
        ("redis_stream", {"c": "1-0"}, 1),
        pytest.param("redis_stream", "9000000-0", 0, id="beyond the end"),
    ],
)
@with_cluster
async def test_messages_after_the_new_position_are_repeated(cluster, kind, value, count):
    drm, _, messages = await read_all(cluster, kind)

    await drm.set_checkpoint("r", value)
    await asyncio.sleep(20)

    assert (len(messages), drm.resource("r")["state"]) == (count, "open")


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", ["http_poll", "redis_stream"])
@pytest.mark.parametrize("id", ["r", "copy"])
@with_cluster
async def test_saved_position_is_accepted_unchanged(cluster, kind, id):
    drm, fields, _ = await read_all(cluster, kind)
    await drm.pause("r")
    await drm.add(Resource("copy", kind=kind, requires={"zone": "none"}, **fields))
    await asyncio.sleep(10)
    saved = drm.get_checkpoint("r")

    await drm.set_checkpoint(id, saved)

    assert drm.get_checkpoint(id) == saved


@pytest.mark.parametrize("remedy", ["raise Permanent", "set the checkpoint"])
@with_cluster
async def test_custom_kind_skips_only_the_stuck_message(cluster, remedy):
    stored, error = [], ValueError

    async def store(message):
        if message.data == 2:
            raise error("malformed")
        stored.append(message.data)
        await message.checkpoint(message.data)

    async def counter(hold):
        deliver = hold.deliverer("store")
        hold.ready()
        for n in range(hold.last_checkpoint or 0, 4):
            await deliver(n + 1)
        await asyncio.Event().wait()

    drm = await cluster.start_node(lambda drm: (drm.on_message(store, on_error="retry"), drm.handler(counter)))
    await drm.add(Resource("r", kind="counter"))
    await until(lambda: remedy in drm.resource("r")["detail"])

    if remedy == "raise Permanent":
        error = Permanent
    else:
        await drm.set_checkpoint("r", 2)
    await until(lambda: 4 in stored)

    assert stored == [1, 3, 4]


@pytest.mark.costly
@pytest.mark.parametrize("kind", ["redis_stream", "http_poll"])
@with_cluster
async def test_starting_node_catches_up_before_it_checks_a_value(cluster, kind):
    """A web app serves requests before its node knows the resource, or that resource's kind."""
    managers = []

    def register(drm):
        managers.append(drm)
        drm.on_message("store")(lambda message: None)

    server = ThirdParty(kind, None)
    fields = await server.start()
    fields |= {"interval": 3600, "on_change": "store"} if kind == "http_poll" else {"on_message": "store"}
    cluster.cleanups.callback(server.close)
    a, b = await cluster.start_pair(register)
    await a.stop()
    await b.add(Resource("r", kind=kind, **fields))
    await asyncio.sleep(10)
    await b.pause("r")

    starting = asyncio.create_task(cluster.start_a())
    while len(managers) < 3 or managers[-1]._node is None:
        await asyncio.sleep(0)
    assert "r" not in managers[-1]._node.engine.state.records
    if kind == "http_poll":
        with pytest.raises(InvalidResource):
            await managers[-1].set_checkpoint("r", {"params": {"after": 41}})
    else:
        await managers[-1].set_checkpoint("r", {"c": "900-0"})
        assert b.get_checkpoint("r")["marks"]["c"][0] == "900-0"
    await starting


@pytest.mark.parametrize("protocol", [9, 10])
@pytest.mark.parametrize(("keep_s", "fields", "expected"), [(0, b"", None), (60, b"", 1), (60, b"\x80", None)])
def test_resource_that_was_added_again_shows_the_checkpoint_that_it_will_get(protocol, keep_s, fields, expected):
    machine = timed_cluster(2, protocol=protocol)
    machine.do(AddResources((FEED,)))
    bring(machine, "r")
    machine.do(SetCheckpoint("r", b"\x01"))
    machine.do(RemoveResources(("r",), handle(machine), keep_s))
    machine.do(AddResources((Definition("r", "websocket", fields),), source=handle(machine)))

    while_closing = checkpoint_of(machine.state, "r")
    machine.release("r")

    assert while_closing == checkpoint_of(machine.state, "r") == expected
