"""`drm.reconnect`, between real nodes on loopback."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from pydrm import ClusterRefused, Hold, Resource, ResourceManager
from pydrm.agent.relay.messages import Order, encoded
from pydrm.testing.ports import Ports
from pydrm.testing.third_party import ThirdParty
from tests.support.waiting import until


def is_open(drm: ResourceManager, id: str) -> bool:
    return any(row["id"] == id and row["state"] == "open" for row in drm.resources())


def holder(drm: ResourceManager, id: str) -> str | None:
    return next(row["holder"] for row in drm.resources() if row["id"] == id)


async def rejection(drm: ResourceManager, id: str) -> str:
    with pytest.raises(ClusterRefused) as refused:
        await drm.reconnect(id)
    return refused.value.reason


@pytest.mark.costly
def test_a_thousand_calls_on_every_node_replace_a_connection_once_under_the_same_token(tmp_path: Path) -> None:
    async def scenario() -> None:
        with Ports() as ports:
            peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "ab"}
            a, b = (
                ResourceManager(cluster="orders", node=name, bind=peers[name], peers=peers, data_dir=tmp_path / name)
                for name in "ab"
            )
            async with ThirdParty() as exchange:
                await asyncio.gather(a.start(), b.start())
                [view] = await a.add(Resource("btc", kind="websocket", url=exchange.url))
                await until(lambda: is_open(a, "btc") and is_open(b, "btc"))
                other = b if view.holder == "a" else a

                await asyncio.gather(*(other.reconnect("btc", reason="a new key") for _ in range(1000)))

                await until(lambda: len(exchange.diary.stays()) > 1 and is_open(a, "btc") and is_open(b, "btc"))
                await other.send("btc", "still there")
                await until(lambda: bool(exchange.diary.messages("btc")))
                stays = exchange.diary.stays()
                await asyncio.gather(a.stop(), b.stop())

        assert [stay.token for stay in stays] == [view.token] * 2

    asyncio.run(scenario())


def test_reconnect_without_a_holder_is_rejected_with_the_reason() -> None:
    async def scenario() -> None:
        drm = ResourceManager(cluster="orders", node="a")

        @drm.handler("mute")
        async def mute(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        async with drm:
            await drm.add(Resource("r1", kind="mute"), Resource("r2", kind="mute"))
            await drm.pause("r2")
            await until(lambda: is_open(drm, "r1") and holder(drm, "r2") is None)

            assert await rejection(drm, "r2") == "not-held"
            assert await rejection(drm, "r3") == "not-found"

    asyncio.run(scenario())


def test_first_release_node_sends_nothing_on_a_reconnect_request() -> None:
    """It treats every request as a send. It holds nothing under token 0, and replies accordingly."""

    class OldOrder(msgspec.Struct, frozen=True, array_like=True):
        resource: str
        token: int
        is_text: bool
        content: bytes
        timeout_s: float

    order = Order("btc", 0, True, b"a new key", 10.0, reconnects=17)

    assert msgspec.msgpack.decode(encoded(order), type=OldOrder) == OldOrder("btc", 0, True, b"a new key", 10.0)


def test_reconnect_works_with_an_eager_task_factory() -> None:
    async def scenario() -> None:
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        drm, reasons = ResourceManager(cluster="orders", node="a"), []

        @drm.handler("feed", guarded=True)
        async def feed(hold: Hold) -> None:
            hold.on_reconnect(reasons.append)
            hold.ready()
            await asyncio.Event().wait()

        async with drm:
            await drm.add(Resource("r1", kind="feed"))
            await until(lambda: is_open(drm, "r1"))
            await drm.reconnect("r1")
            await until(lambda: len(reasons) == 1)

    asyncio.run(scenario())
