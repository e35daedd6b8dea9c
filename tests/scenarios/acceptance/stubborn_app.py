"""The app of test_planned.py: a handler that keeps running when its resource is released."""

import asyncio
import contextlib

from pydrm import Hold, ResourceManager


def set_up(drm: ResourceManager) -> None:
    @drm.handler("stubborn")
    async def stubborn(hold: Hold) -> None:
        hold.ready()
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(3600)
