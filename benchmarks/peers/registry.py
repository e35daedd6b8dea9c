"""`Registry`: the holders' shared view of live nodes and claimed resources."""

import asyncio
import os
import traceback
from collections.abc import Collection, Coroutine, Iterator, Sequence
from typing import Any, Protocol

__all__ = ["MARGIN", "RENEWALS_PER_TTL", "Registry", "batched", "spawn"]

# A lease or lock expires on its node this fraction of its TTL earlier than on the server.
MARGIN = 0.15
RENEWALS_PER_TTL = 4


class Registry(Protocol):
    """
    A holder's view of the registry.

    Attributes:
        nodes: The live nodes.
        valid_until: The `time.monotonic()` until which this node may hold its claims; 0 if it has lost them.
        changed: Set when nodes join or leave, resources are released, or the claims are lost.
    """

    nodes: frozenset[str]
    valid_until: float
    changed: asyncio.Event

    async def join(self) -> None:
        """Add this node to `nodes`."""

    async def rejoin(self) -> None:
        """Join again after the lease has expired and all connections are closed. Drops all claims."""

    async def claim(self, resources: Collection[str]) -> list[str]:
        """Claim the unheld ones among *resources*, and return them."""

    async def release(self, resources: Collection[str]) -> None:
        """Release *resources*, which are closed, so that others can claim them."""

    async def deregister(self) -> None:
        """Remove this node from `nodes`, keeping its claims."""

    async def close(self) -> None:
        """Revoke the lease and disconnect."""


def batched(resources: Sequence[str], size: int) -> Iterator[Sequence[str]]:
    """Split *resources* into batches of at most *size*."""
    return (resources[first : first + size] for first in range(0, len(resources), size))


def spawn(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run *work* in a task. An error exits the process, because a half-working holder would distort the results."""
    task = asyncio.create_task(work)
    task.add_done_callback(_exit_on_error)
    return task


def _exit_on_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        traceback.print_exception(error)
        os._exit(1)
