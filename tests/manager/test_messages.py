"""What the app can do with a message, as a cluster of one in memory."""

import asyncio

import pytest
from websockets.asyncio.server import ServerConnection, serve

from pydrm import Fenced, Message, Resource, ResourceManager
from tests.support.waiting import until


async def feed(connection: ServerConnection) -> None:
    await connection.send("first")
    await connection.wait_closed()


def test_message_event_is_published_only_while_the_resource_is_held() -> None:
    """Afterwards another node may publish the same event. `drm.publish` does not check the hold."""

    async def scenario() -> None:
        drm, messages = ResourceManager(cluster="orders", node="a"), []

        @drm.on_message("trades")
        async def on_trade(message: Message) -> None:
            messages.append((message, await message.publish("trades.seen", message.data, event_id="t1", timeout="5s")))

        async with serve(feed, "127.0.0.1", 0) as server, drm:
            url = f"ws://127.0.0.1:{next(iter(server.sockets)).getsockname()[1]}"
            await drm.add(Resource("btc", kind="websocket", url=url, on_message="trades"))
            await until(lambda: len(messages) == 1)
            [(message, publication)] = messages
            assert (publication.event_id, publication.duplicate) == ("t1", False)
            await drm.remove("btc")
            await until(lambda: not message.valid)

            with pytest.raises(Fenced):
                await message.publish("trades.seen", message.data)

            assert not (await drm.publish("trades.seen", message.data)).duplicate

    asyncio.run(scenario())
