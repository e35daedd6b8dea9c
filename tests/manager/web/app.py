"""The manager of a web app."""

import asyncio

from pydrm import Hold, Resource, ResourceManager


def holder(**settings: object) -> tuple[ResourceManager, list[str]]:
    """A manager whose node holds "r1", and what happened to it."""
    drm = ResourceManager(cluster="orders", node="a", resources=[Resource("r1", kind="held")], **settings)  # type: ignore[arg-type]
    events: list[str] = []

    @drm.handler("held")
    async def held(hold: Hold) -> None:
        events.append("held")
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            events.append("let go")

    return drm, events
