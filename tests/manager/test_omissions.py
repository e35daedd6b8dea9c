"""A beginner's mistakes get a message with the remedy, and correct programs get none."""

import asyncio
import contextlib

import pytest

from pydrm import HttpPoll, InvalidResource, Resource, ResourceManager, Websocket
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.virtual_time import VirtualHost


async def on_trade(message):
    pass


def register(drm):
    drm.on_message("trades")(on_trade)
    drm.on_connect("login")(on_trade)


@pytest.fixture
def address():
    with Ports() as ports:
        yield f"127.0.0.1:{ports.reserve()}"


@pytest.mark.parametrize("field", ["on_message", "on_connect", "on_change"])
def test_function_instead_of_its_name_is_rejected_with_the_remedy(field):
    with pytest.raises(InvalidResource, match=f"pass its registered name, as in {field}="):
        Resource("btc", kind="any", **{field: on_trade}).to_dict()


def test_function_in_another_field_is_not_taken_for_a_callback():
    with pytest.raises(InvalidResource, match="must be a JSON value, not function"):
        Websocket("btc", url=on_trade).to_dict()


@pytest.mark.parametrize("field", ["on_message", "on_change"])
@with_cluster
async def test_missing_callback_is_reported_once(cluster, address, field):
    resources = {
        "on_message": Websocket("btc", url=f"ws://{address}"),
        "on_change": HttpPoll("btc", url=f"http://{address}", interval=60),
    }
    drm = await cluster.start_node(register)

    await drm.add(resources[field])
    await drm.add(resources[field])
    await asyncio.sleep(10)

    [warning] = cluster.logged("resource.remark")
    assert f"add {field}='trades'" in warning


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("case", ["no callbacks", "hook", "same call", "next call", "configured", "stopped"])
@with_cluster
async def test_websocket_that_only_sends_is_not_reported(cluster, address, case):
    sender = Websocket("orders", url=f"ws://{address}", on_connect="login" if case == "hook" else None)
    reader = Websocket("btc", url=f"ws://{address}", on_message="trades")
    set_up = (lambda drm: None) if case == "no callbacks" else register
    drm = await cluster.start_node(set_up, resources=[reader] if case == "configured" else [])

    await drm.add([sender, reader] if case == "same call" else sender)
    if case == "next call":
        await drm.add(reader)
    elif case == "stopped":
        await drm.stop()
    await asyncio.sleep(10)

    assert cluster.logged("resource.remark") == []


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("field", ["on_change", "on_response", "next_request"])
@with_cluster
async def test_poll_with_any_callback_is_not_reported(cluster, address, field):
    drm = await cluster.start_node(register)

    await drm.add(HttpPoll("btc", url=f"http://{address}", interval=60, **{field: "trades"}))
    await asyncio.sleep(10)

    assert cluster.logged("resource.remark") == []


@pytest.mark.parametrize(("ending", "warnings"), [("nothing", 1), ("waits", 0), ("stops", 0), ("raises", 0)])
@with_cluster
async def test_block_that_ends_right_after_add_is_reported(cluster, address, ending, warnings):
    drm = await cluster.start_node(register)

    with contextlib.suppress(KeyError):
        async with drm:
            await drm.add(Websocket("btc", url=f"ws://{address}", on_message="trades"))
            if ending == "waits":
                await asyncio.sleep(0)
            elif ending == "stops":
                await drm.stop()
            elif ending == "raises":
                raise KeyError

    assert ["await drm.run()" in text for text in cluster.logged("node.ended_early")] == [True] * warnings


@pytest.mark.parametrize("kept_by", ["directory", "other node"])
@with_cluster
async def test_script_that_only_adds_resources_is_not_reported(cluster, address, tmp_path, kept_by):
    if kept_by == "directory":
        drm = await cluster.start_node(register, data_dir=tmp_path)
    else:
        drm, _ = await cluster.start_pair(register)

    async with drm:
        await drm.add(Websocket("btc", url=f"ws://{address}", on_message="trades"))

    assert cluster.logged("node.ended_early") == []


@with_cluster
async def test_node_of_a_new_cluster_says_that_it_needs_all_voters(cluster, tmp_path):
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        for name in "ab":
            settings = {"peers": peers, "bind": peers[name], "data_dir": tmp_path / name}
            drm = ResourceManager(cluster="test", node=name, host=VirtualHost(cluster.clock, name), **settings)
            cluster.cleanups.push_async_callback(drm.stop)
            cluster.cleanups.callback(asyncio.create_task(drm.start()).cancel)

        await asyncio.sleep(6)

    warning, _ = cluster.logged("node.joining")
    assert warning.startswith("waiting to join: c cannot be reached")
    assert "The first start of a cluster needs all of its voters" in warning
