"""Holds a stream of a real Redis server, and keeps its entries."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from redis.asyncio import Redis

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.redis.stream import BLOCK_S, Entry, RedisStreamKind
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.support.servers import Server, redis_server


class Inbox:
    """A kind whose callback "inbox" keeps its entries."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.callbacks = Callbacks()
        self.callbacks.register("inbox", self.receive)
        self.kind = RedisStreamKind(self.callbacks, clock=SystemClock())

    async def receive(self, entry: Entry) -> None:
        self.entries.append(entry)

    @property
    def numbers(self) -> list[int]:
        return [int(entry.data["n"]) for entry in self.entries]


Scenario = Callable[[Server, Any, Inbox], Awaitable[None]]


def run_scenario(directory: Path, scenario: Scenario) -> None:
    async def run(server: Server) -> None:
        async with Redis(port=server.port) as writer:
            await scenario(server, writer, Inbox())

    with redis_server(directory) as server:
        asyncio.run(run(server))


def resource(server: Server, **fields: Any) -> Resource:
    fields = {"streams": "orders", "on_message": "inbox", "decode": "text"} | fields
    return Resource("r1", kind="redis_stream", url=f"redis://127.0.0.1:{server.port}", **fields)


async def add(writer: Any, *numbers: int, stream: str = "orders", **options: Any) -> list[str]:
    return [(await writer.xadd(stream, {"n": number}, **options)).decode() for number in numbers]


class ManualClock(SystemClock):
    """Stands still, so that the test decides after which reads the stream is checked."""

    seconds = 0.0

    def now(self):
        return self.seconds


def read(server, inbox, act, *, checks_after=range(1000), **fields):
    """Hold the stream with a callback that awaits `act(number, entry)`, and is slow for the entries *checks_after*."""
    clock = ManualClock()

    async def receive(entry):
        number = int(entry.data["n"])
        await act(number, entry)
        if number in checks_after:
            clock.seconds += BLOCK_S
        inbox.entries.append(entry)

    inbox.callbacks.register("acting", receive)
    inbox.kind = RedisStreamKind(inbox.callbacks, clock=clock)
    return Held(inbox.kind, resource(server, on_message="acting", **fields))
