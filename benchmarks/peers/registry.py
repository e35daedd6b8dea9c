"""`Registry`: the holders' shared view of live nodes and claimed resources."""

from __future__ import annotations

import asyncio
import os
import traceback
from collections.abc import Collection, Coroutine, Iterator, Sequence
from typing import Any, Protocol

__all__ = ["MARGIN", "RENEWALS_PER_TTL", "Registry", "groups", "spawn"]

# A lease or lock expires on its node this fraction of its TTL earlier than on the server.
MARGIN = 0.15
RENEWALS_PER_TTL = 4


class Registry(Protocol):
    """
    A holder's view of the registry.

    Attributes:
        nodes: The live nodes.
        valid_until: The `time.monotonic()` until which this node may hold its claims.
        changed: Set when nodes join or leave, or resources are released.
    """

    nodes: frozenset[str]
    valid_until: float
    changed: asyncio.Event

    async def join(self) -> None:
        """Add this node to `nodes`."""

    async def rejoin(self) -> None:
        """Start over after `valid_until`: nothing is open any more, and nothing is claimed."""

    async def claim(self, resources: Collection[str]) -> list[str]:
        """Claim those of *resources* that nobody holds; return them."""

    async def give_back(self, resources: Collection[str]) -> None:
        """Release *resources*, which are closed, so that others can claim them."""

    async def part(self) -> None:
        """Remove this node from `nodes`, keeping its claims."""

    async def close(self) -> None:
        """End the lease and the connection with the server."""


def groups(resources: Sequence[str], most: int) -> Iterator[Sequence[str]]:
    """Cut *resources* into parts for one request each."""
    return (resources[first : first + most] for first in range(0, len(resources), most))


def spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run *work* in a task. An error exits the process, because a half-working holder would distort the results."""
    task = asyncio.create_task(work)
    task.add_done_callback(_end_with_error)
    return task


def _end_with_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        traceback.print_exception(error)
        os._exit(1)
