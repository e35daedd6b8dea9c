"""
Simulated exit notices for `fast_takeover`.

A notice is sent only when a process is killed, and never after a power cut. It waits while the network is cut. An
unreliable kernel also loses, delays and duplicates notices, so that some arrive after the node has been restarted, and
after the watch has ended.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import attrs

from pydrm.engine.runtime.exit_notices import TOKEN_TIMEOUT_S, UNSIGNED
from pydrm.testing.simulation.network import SimNetwork
from pydrm.testing.simulation.scheduler import Scheduler

__all__ = ["SimKernels", "SimNotices"]

_RETRANSMIT_S = 0.2
_LATE_MAX_S = 4.0


@attrs.define(eq=False)
class _Connection:
    """
    Attributes:
        watched: The notices of the process that made the offer.
        notify: Delivers the notice to the watcher; None until that has the token.
        wakers: Tell both ends that the connection has changed.
    """

    watched: SimNotices
    watcher: str = ""
    notify: Callable[[], Any] | None = None
    is_reset: bool = False
    wakers: list[Callable[[], object]] = attrs.Factory(list)

    async def changed(self) -> None:
        done = asyncio.Event()
        self.wakers.append(partial(asyncio.get_running_loop().call_soon_threadsafe, done.set))
        await done.wait()

    def wake(self) -> None:
        wakers, self.wakers = self.wakers, []
        for wake in wakers:
            wake()

    def reset(self) -> None:
        self.is_reset = True
        self.wake()


class SimKernels:
    """
    The signed connections between all hosts.

    Attributes:
        is_reliable: Whether each notice arrives once and without extra delay.
        behind_nat: The hosts whose signed segments are dropped.
    """

    def __init__(self, scheduler: Scheduler, network: SimNetwork, random: Random) -> None:
        self.is_reliable = True
        self.behind_nat: set[str] = set()
        self.connections: dict[bytes, _Connection] = {}  # by key
        self.random = random
        self._scheduler = scheduler
        self._network = network

    def delays(self) -> list[float]:
        """Return the extra delay of each copy of a notice that arrives."""
        if self.is_reliable:
            return [0.0]
        copies = self.random.choice([0, 1, 1, 2, 3])
        return [self.random.choice([0.0, _LATE_MAX_S]) * self.random.random() for _ in range(copies)]

    def passes(self, one: str, other: str) -> bool:
        """Return whether signed segments get through in both directions."""
        is_cut = self._network.is_cut(one, other) or self._network.is_cut(other, one)
        return not is_cut and self.behind_nat.isdisjoint((one, other))

    def process_gone(self, name: str, *, silently: bool) -> None:
        """Send the notices of the process on the host *name*, unless the host lost power (*silently*)."""
        for key, connection in list(self.connections.items()):
            if connection.watched.name == name:
                del self.connections[key]
                if not silently and not connection.is_reset and connection.notify is not None:
                    self._send(connection)

    def reset(self, one: str, other: str) -> None:
        """Reset the signed connections between two hosts."""
        for connection in list(self.connections.values()):
            if {connection.watched.name, connection.watcher} == {one, other}:
                connection.reset()

    def _send(self, connection: _Connection) -> None:
        assert connection.notify is not None
        if self._network.is_cut(connection.watched.name, connection.watcher):
            self._scheduler.call_later(_RETRANSMIT_S, partial(self._send, connection))
        else:
            latency_s = self._network.latency(connection.watched.name, connection.watcher)
            for delay_s in self.delays():
                self._scheduler.call_later(latency_s + delay_s, connection.notify)


class SimNotices:
    """The `ExitNotices` of a process on the host *name*."""

    def __init__(self, name: str, kernels: SimKernels) -> None:
        self.name = name
        self.unsupported = self.withdrawn = ""
        self.lease_s: Callable[[], float] = lambda: 0.0  # unused: simulated processes do not fork
        self._kernels = kernels

    async def offer(
        self, address: str, watcher: str, announce: Callable[[str, bytes], None], ready: Callable[[], None]
    ) -> None:
        key = self._kernels.random.randbytes(16)
        connection = self._kernels.connections[key] = _Connection(self)
        announce(self.name, key)
        try:
            async with asyncio.timeout(TOKEN_TIMEOUT_S):
                await connection.changed()
        except TimeoutError:
            connection.reset()
            raise TimeoutError(UNSIGNED) from None
        ready()
        while not connection.is_reset:
            await connection.changed()

    async def watch(
        self, accept: Callable[[], Any], key: bytes, ready: Callable[[], None], exited: Callable[[], None]
    ) -> None:
        connection = self._kernels.connections.get(key)
        if connection is None or connection.is_reset or not self._kernels.passes(self.name, connection.watched.name):
            raise TimeoutError(UNSIGNED)
        connection.watcher = self.name
        connection.notify = partial(asyncio.get_running_loop().call_soon_threadsafe, exited)
        connection.wake()
        ready()
        try:
            while not connection.is_reset:
                await connection.changed()
        finally:
            connection.reset()

    def withdraw(self, reason: str) -> None:
        self.withdrawn = self.withdrawn or reason
        for connection in self._kernels.connections.values():
            if connection.watched is self:
                connection.reset()
