"""
A client of a `Provider` without pydrm, with the methods of those in `clients`.

`benchmarks.providers` imports this module beside earlier releases, so it must not import any of pydrm's internals.
"""

import asyncio
import contextlib
import itertools
from random import Random

from tests.scenarios.rate_limits.provider import now

# The default of a node.
LEASE_TTL_S = 3


class Naive:
    """
    Fixed shards whose resources retry alone, with the backoff of `websockets` and more jitter.

    A shard's replacement is ready as soon as it stops, and `LEASE_TTL_S` after it crashes. Nothing is rebalanced.
    """

    # The range of the factor for each delay.
    JITTER = (0.5, 1.5)

    def __init__(self, trial, provider):
        self._trial = trial
        self._provider = provider
        self._random = Random(trial.seed)
        self._node_of = dict(zip(provider.names, itertools.cycle(trial.node_names)))
        self._connections = {}
        self._requests = []

    def running(self):
        return contextlib.nullcontext()

    async def start(self, name):
        pass

    async def stop(self, name, down_s=0.01):
        shard = [resource for resource in self._connections if self._node_of[resource] == name]
        for resource in shard:
            self._connections[resource].cancel()
        await asyncio.sleep(down_s)
        self._connect(shard)

    async def crash(self, name):
        await self.stop(name, LEASE_TTL_S)

    def balance(self):
        pass

    def is_moving(self):
        return False

    async def add_websockets(self):
        self._connect(self._provider.names)

    async def add_polls(self, interval_s):
        for name in self._provider.names:
            self._requests.append(asyncio.create_task(self._repeat(name, lambda _: asyncio.sleep(interval_s))))

    async def add_webhooks(self):
        pass

    async def publish(self, name):
        self._requests.append(asyncio.create_task(self._retry(name)))

    def _connect(self, names):
        for name in names:
            self._connections[name] = asyncio.create_task(self._repeat(name, self._hold))

    async def _hold(self, name):
        await self._provider.hold(name)

    async def _repeat(self, name, after_success):
        while True:
            await self._retry(name)
            await after_success(name)

    async def _retry(self, name, **details):
        for delay_s in self._backoff():
            status, wait_s = await self._request(name, **details)
            if status == 200:
                return
            await asyncio.sleep(wait_s + delay_s * self._random.uniform(*self.JITTER))

    async def _request(self, name):
        return await self._provider.request(name)

    def _backoff(self):
        """Yield the delays of `websockets.client.backoff`, which cannot be seeded."""
        yield 5 * self._random.random()
        delay_s = 3.1
        while True:
            yield delay_s
            delay_s = min(delay_s * 1.618, 90)


async def wait_while(condition, seconds, every_s=0.25):
    """Return when *condition* is false, or after *seconds*."""
    end = now() + seconds
    while now() < end and condition():
        await asyncio.sleep(every_s)
