"""The shared connection to a Redis server, when it is lost and when replies are malformed."""

import asyncio
import random
from pathlib import Path

import pytest

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.redis.hub import ChannelSubscription, PublishedMessage, QueuedBytes, RedisHub
from pydrm.handlers.redis.server import ConnectionLost, RedisAddress
from tests.handlers.holds import lone_context
from tests.support.servers import redis_server


class HandClock:
    """A manual clock. Advancing it wakes the tasks whose sleep has ended."""

    def __init__(self) -> None:
        self._now = 0.0
        self._passes = asyncio.Event()

    def now(self) -> float:
        return self._now

    def wall(self) -> float:
        return self._now

    async def sleep(self, seconds: float) -> None:
        await self._passes.wait()

    def pass_by(self, seconds: float) -> None:
        self._now += seconds
        self._passes.set()
        self._passes = asyncio.Event()


CONTEXT = lone_context()


def hub(port: int, clock: HandClock) -> RedisHub:
    resource = Resource("r1", kind="redis_pubsub", url=f"redis://127.0.0.1:{port}")
    address = RedisAddress.of(FieldReader.of(resource))
    return RedisHub(address, clock=clock, random=random.Random(7))


def news() -> ChannelSubscription:
    return ChannelSubscription((("SUBSCRIBE", b"news"),), 10, QueuedBytes())


def test_pending_commands_are_not_expected_on_the_next_connection(tmp_path: Path) -> None:
    """A ping falls due between the two connections. Replies on the new one must match its own commands."""

    async def scenario() -> None:
        with redis_server(tmp_path) as server:
            clock = HandClock()
            subject, before, after = hub(server.port, clock), news(), news()
            await subject.subscribe(before, before.topics, CONTEXT)
            await asyncio.to_thread(server.kill)
            with pytest.raises(ConnectionLost):
                await before.next()

            clock.pass_by(10)
            await asyncio.sleep(0)
            await asyncio.to_thread(server.start)
            await subject.subscribe(after, after.topics, CONTEXT)

            await subject.leave(after, graceful=True)
            await subject.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("garbage", [b"*1\r\n$7\r\nmessage\r\n", b":x\r\n", b"*1\r\n" * 5000, b"\xff\xfe\r\n"])
def test_a_malformed_reply_ends_the_connection_at_once(garbage: bytes) -> None:
    """Otherwise the resource would show as open and get no messages."""

    async def scenario() -> None:
        async def confirm_and_rave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            said = b""
            while b"SUBSCRIBE" not in said:
                said += await reader.read(1000)
                # What a client says of itself when it connects.
                writer.write(b"+OK\r\n" * said.count(b"SETINFO"))
            writer.write(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n" + garbage)
            await reader.read()
            writer.close()

        async with await asyncio.start_server(confirm_and_rave, "127.0.0.1", 0) as server:
            subject, subscription = hub(server.sockets[0].getsockname()[1], HandClock()), news()
            await subject.subscribe(subscription, subscription.topics, CONTEXT)

            with pytest.raises(ConnectionLost):
                await asyncio.wait_for(subscription.next(), 5)
            await subject.close()

    asyncio.run(scenario())


def fill(subscription: ChannelSubscription, count: int, size: int) -> None:
    message = PublishedMessage(channel=b"c", pattern=b"", data=b"x" * size)
    for _ in range(count):
        subscription.put(message)


@pytest.mark.parametrize(
    ("queue", "size", "kept"), [(0, 10, 3000), (0, 4096 - 151, 2048), (0, 100_000, 1000), (1000, 10, 1000)]
)
def test_queue_grows_by_default_while_its_messages_are_small(queue: int, size: int, kept: int) -> None:
    subscription = ChannelSubscription((), queue, QueuedBytes())

    fill(subscription, 3000, size)

    assert (subscription.queued, subscription.overrun) == (kept, 3000 - kept)


def test_queues_of_a_node_share_their_growth_and_return_it() -> None:
    shared = QueuedBytes()
    *stalled, late = [ChannelSubscription((), 0, shared) for _ in range(9)]
    for subscription in (*stalled, late):
        fill(subscription, 2048, 4096 - 151)
    assert ({one.queued for one in stalled}, late.queued) == ({2048}, 1000)

    stalled[0].close()
    fill(late, 500, 4096 - 151)

    assert late.queued == 1500
