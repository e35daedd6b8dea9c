"""A cluster whose resources record what they are asked to send."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from pydrm import Hold, ResourceManager
from pydrm.testing.ports import Ports
from tests.support.waiting import PATIENCE_S

Sent = list[tuple[str, str, str | bytes]]  # (node, resource, data)


def run_scenario(scenario: Callable[[], Awaitable[None]]) -> None:
    async def limited() -> None:
        async with asyncio.timeout(PATIENCE_S):
            await scenario()

    asyncio.run(limited())


class Senders:
    """
    The kind "line", which keeps the data that it is to send; "mute", which cannot send; and "slow", which never
    opens.
    """

    def __init__(self) -> None:
        self.sent: Sent = []
        self.ends: Callable[[str | bytes], Awaitable[None]] | None = None

    def register(self, drm: ResourceManager) -> None:
        @drm.handler("line")
        async def line(hold: Hold) -> None:
            async def send(data: str | bytes) -> None:
                if self.ends is not None:
                    await self.ends(data)
                self.sent.append((hold.node, hold.resource.id, data))

            hold.on_send(send)
            hold.ready()
            await asyncio.Event().wait()

        @drm.handler("mute")
        async def mute(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        @drm.handler("slow")
        async def slow(hold: Hold) -> None:
            await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def cluster(tmp_path: Path, senders: Senders, *, workers: str = "") -> AsyncIterator[dict[str, ResourceManager]]:
    """Start voters a, b and c, and *workers*."""
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        drms = {}
        for name in "abc" + workers:
            drms[name] = ResourceManager(
                cluster="orders",
                node=name,
                bind=peers.get(name) or f"127.0.0.1:{ports.reserve()}",
                peers=peers,
                data_dir=tmp_path / name,
                role="worker" if name in workers else "voter",
            )
            senders.register(drms[name])
        await asyncio.gather(*(drm.start() for drm in drms.values()))
        try:
            yield drms
        finally:
            await asyncio.gather(*(drm.stop() for drm in drms.values()))


def is_open(drm: ResourceManager, *ids: str) -> bool:
    states = {row["id"]: row["state"] for row in drm.resources()}
    return all(states.get(id) == "open" for id in ids)
