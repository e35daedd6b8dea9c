"""
A cluster of one in memory with a source in it, and what its tests wait for.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from pydrm import Hold, InvalidResource, Resource, ResourceManager

__all__ = ["detail", "entry", "ids", "manager", "run_scenario", "state"]


def run_scenario(scenario: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(scenario())


def manager(**options: Any) -> ResourceManager:
    """Node a of a cluster of one; its kind "idle" is open at once, and has a field `color` that must be a string."""
    drm = ResourceManager(**{"cluster": "orders", "node": "a", "checkpoint_interval": 0.05, **options})

    @drm.handler("idle")
    class Idle:
        @staticmethod
        def validate(resource: Resource) -> None:
            if not isinstance(resource.get("color", ""), str):
                raise InvalidResource("must be a string", resource=resource.id, field="color")

        def open(self, hold: Hold) -> None: ...

        def close(self, hold: Hold) -> None: ...

    return drm


def entry(id: str, **fields: Any) -> dict[str, Any]:
    return {"id": id, "kind": "idle", **fields}


def ids(drm: ResourceManager) -> list[str]:
    """Return the ids of all resources except sources."""
    return [row["id"] for row in drm.resources() if not row["kind"].startswith("source.") and drm.get(row["id"])]


def _row(drm: ResourceManager, id: str) -> Mapping[str, Any]:
    return next((row for row in drm.resources() if row["id"] == id), {})


def state(drm: ResourceManager, id: str = "feed") -> str:
    return str(_row(drm, id).get("state"))


def token(drm: ResourceManager, id: str) -> int:
    return next((view.token for view in drm.assignments() if view.resource == id), 0)


def detail(drm: ResourceManager, id: str = "feed") -> str:
    return str(_row(drm, id).get("detail"))
