"""`PendingRefreshes`: the `refresh` requests that wait on a source's holder for a fetch."""

from __future__ import annotations

import asyncio

from pydrm.errors import Permanent, Temporary
from pydrm.results import Refreshed

# `Permanent`: the fetch failed. `Temporary`: the list was not applied for another reason, and the caller should retry.
Outcome = Refreshed | Permanent | Temporary


class PendingRefreshes:
    """
    All requests that arrive before a fetch begins share that fetch. Later ones wait for the next.

    Attributes:
        wanted: Set while a request is waiting for a fetch to begin.
    """

    def __init__(self) -> None:
        self.wanted = asyncio.Event()
        # Each maps a request to its `force` argument.
        self._waiting: dict[asyncio.Future[Outcome], bool] = {}
        self._served: dict[asyncio.Future[Outcome], bool] = {}

    async def request(self, force: bool) -> Refreshed:
        """Wait for the next fetch and return or raise its `Outcome`. Cancelling the call withdraws *force*."""
        future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._waiting[future] = force
        self.wanted.set()
        try:
            outcome = await future
        finally:
            self._waiting.pop(future, None)
            self._served.pop(future, None)
        if isinstance(outcome, Refreshed):
            return outcome
        raise outcome

    def begin(self) -> bool:
        """Record that a fetch is about to begin, and return whether it serves any request."""
        self._served |= self._waiting
        self._waiting.clear()
        self.wanted.clear()
        return bool(self._served)

    @property
    def is_forced(self) -> bool:
        """Whether a request served by the current fetch confirms its removals."""
        return any(self._served.values())

    def finish(self, outcome: Outcome) -> None:
        """Respond to the requests served by the current fetch."""
        served, self._served = self._served, {}
        for future in served:
            if not future.done():
                future.set_result(outcome)

    def close(self) -> None:
        """Send all requests on to the next run of the handler, on this node or another."""
        self.begin()
        self.finish(Temporary(""))
