"""
Runs a scenario, and returns what the provider saw of it.

    Trial(deploy, [Bucket(10, burst=20)], nodes=5).run().downtime_s

A scenario is any coroutine function that takes the trial, the provider and the client, and calls `Provider.begin`.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from tests.agent.agent_cluster import VirtualLoop
from tests.scenarios.rate_limits.clients import EVEN_AFTER_S, Agents, Nodes
from tests.scenarios.rate_limits.naive import wait_while
from tests.scenarios.rate_limits.provider import Provider, now
from tests.support.virtual_time import VirtualTime


@dataclass(frozen=True)
class Result:
    """
    Attributes:
        downtime_s: The time without a connection, per websocket.
        longest_s: The longest gap. After a cold start, that is the time until all were open.
        closed: How many websockets were closed at the end.
    """

    accepted: int
    rejected: int
    bans: int
    downtime_s: float
    longest_s: float
    closed: int


@dataclass(frozen=True)
class Trial:
    """
    Attributes:
        client: `Agents`, `Nodes` or `Naive`.
        count, fields: The number of resources, and their additional fields.
        seconds: How long polls and webhooks run, and how long websockets may take to open after the event.
        per_s: The rate at which polls are due, or events are published.
        budget: The host's `connects_per_second`.
        status, retry_after: The status of a rejection, and whether it has that header.
    """

    scenario: Callable
    limits: Sequence = ()
    nodes: int = 3
    client: type = Agents
    count: int = 200
    fields: dict = field(default_factory=dict)
    seconds: float = 900
    per_s: float = 5
    budget: float = 0
    status: int = 429
    retry_after: bool = False
    latency_s: float = 0.05
    seed: int = 1

    @property
    def node_names(self):
        return "abcdefghi"[: self.nodes]

    def run(self):
        provider = Provider(self)
        if self.client is Nodes:
            with VirtualTime() as clock:
                return clock.run(self._play(provider, Nodes(self, provider, clock)))
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            return runner.run(self._play(provider))

    async def _play(self, provider, client=None):
        client = client or self.client(self, provider)
        async with client.running():
            await self.scenario(self, provider, client)
            assert not provider.held_twice
            gaps = provider.gaps()
            return Result(
                accepted=len(provider.accepted),
                rejected=len(provider.rejected),
                bans=provider.bans,
                downtime_s=sum(gaps) / self.count,
                longest_s=max(gaps, default=0),
                closed=len(provider.closed()),
            )


async def cold_start(trial, provider, client):
    provider.begin()
    await client.add_websockets()
    await settle(trial, provider, client)


async def failover(trial, provider, client):
    await open_all(provider, client)
    await client.crash("a")
    await settle(trial, provider, client)


async def provider_restart(trial, provider, client):
    await open_all(provider, client)
    provider.restart(5)
    await settle(trial, provider, client)


async def rebalance(trial, provider, client):
    await client.stop("a")
    await open_all(provider, client)
    await client.start("a")
    client.balance()
    await settle(trial, provider, client)


async def deploy(trial, provider, client):
    """Restart each node in turn, and wait for the rebalancing. A single node is replaced at once."""
    await open_all(provider, client)
    for name in trial.node_names:
        await client.stop(name)
        await asyncio.sleep(5 if trial.nodes > 1 else 0)
        await client.start(name)
        await asyncio.sleep(10)
    await asyncio.sleep(EVEN_AFTER_S)
    await settle(trial, provider, client)


async def polls(trial, provider, client):
    provider.begin()
    await client.add_polls(trial.count / trial.per_s)
    await asyncio.sleep(trial.seconds)


async def webhooks(trial, provider, client):
    provider.begin()
    await client.add_webhooks()
    chance = Random(f"events{trial.seed}")
    began = now()
    for at_s in sorted(chance.uniform(0, trial.seconds) for _ in range(round(trial.per_s * trial.seconds))):
        await asyncio.sleep(began + at_s - now())
        await client.publish(chance.choice(provider.names))
    await asyncio.sleep(began + trial.seconds - now())


async def open_all(provider, client):
    """Open the websockets before the limits begin, as if they had been added over days."""
    await client.add_websockets()
    await wait_while(provider.closed, 3000)
    await asyncio.sleep(12)
    provider.begin()


async def settle(trial, provider, client):
    """Wait until all websockets are open and none is moving, for at most the trial's seconds."""
    await asyncio.sleep(1)
    await wait_while(lambda: provider.closed() or client.is_moving(), trial.seconds - 1, every_s=1)
