"""When the last node stops, no next holder waits for its `on_released` hooks."""

from __future__ import annotations

import asyncio
import threading

import pytest

from pydrm import Hold, Resource, ResourceManager
from tests.virtual_time import VirtualHost, VirtualTime


def stop_with(hook, resources: int) -> ResourceManager:
    async def program(clock: VirtualTime) -> ResourceManager:
        drm = ResourceManager(cluster="c", node="a", host=VirtualHost(clock, 1))
        drm.on_released(hook)

        @drm.handler("line")
        async def line(hold: Hold) -> None:
            hold.ready()
            await asyncio.Event().wait()

        async with drm:
            await drm.add(Resource(f"r{number}", kind="line") for number in range(resources))
            await asyncio.sleep(2)
        return drm

    with VirtualTime() as clock:
        return clock.run(program(clock))


@pytest.mark.costly
def test_blocking_hook_runs_for_every_resource():
    saved = []

    def save(hold) -> None:
        threading.Event().wait(0.1)
        saved.append(hold.valid)

    stop_with(save, 600)

    assert saved == [True] * 600


def test_hung_hook_is_cancelled_within_drain_timeout_and_the_node_resigns(caplog):
    async def hang(hold: Hold) -> None:
        await asyncio.Event().wait()

    drm = stop_with(hang, 1)

    assert "on_released took longer than 19.5 s and was cancelled" in caplog.text
    assert [row["state"] for row in drm.status()["nodes"]] == ["left"]
