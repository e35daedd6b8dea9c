"""
Limits the webhook requests that a node has in flight.

All webhooks share the node's slots, and each has one reserved slot besides. A delivery waits for both kinds at once.
Waiting for a shared slot alone would put it behind other webhooks' hanging requests, and waiting for the reserved one
alone would send a burst one event at a time.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator


class Slots:
    """The slots that one webhook may use."""

    def __init__(self, shared: asyncio.Semaphore) -> None:
        self._shared = shared
        self._is_reserved_free = True
        # The waits for a shared slot, oldest first. Making one expire sends it to the reserved slot.
        self._waits: list[asyncio.Timeout] = []

    @property
    def are_shared_taken(self) -> bool:
        return self._shared.locked()

    @contextlib.asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        """Occupy the reserved slot or a shared one, whichever is free first."""
        is_shared = False
        while not is_shared and not self._is_reserved_free:
            is_shared = await self._wait_for_shared()
        if not is_shared:
            self._is_reserved_free = False
        try:
            # This delivery may have got a shared slot just after it was offered the reserved one.
            self._offer_reserved()
            yield
        finally:
            if is_shared:
                self._shared.release()
            else:
                self._is_reserved_free = True
                self._offer_reserved()

    async def _wait_for_shared(self) -> bool:
        """Acquire a shared slot, or return False if the reserved one is offered first."""
        try:
            async with asyncio.timeout(None) as wait:
                self._waits.append(wait)
                try:
                    return await self._shared.acquire()
                finally:
                    self._waits.remove(wait)
        except TimeoutError:
            return False

    def _offer_reserved(self) -> None:
        if self._is_reserved_free and self._waits and not self._waits[0].expired():
            self._waits[0].reschedule(0)
