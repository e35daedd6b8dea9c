"""Two clients of a `Provider` with the same methods as `Naive`: whole nodes, and agents alone."""

import asyncio
import contextlib
import tempfile
from random import Random

from msgspec.structs import replace

from pydrm import HttpPoll, ResourceManager, Webhook, Websocket
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.core.commands.nodes import Even, Join, Resign
from pydrm.core.commands.resources import Place
from pydrm.core.state.records.assignments import Phase
from pydrm.errors import DrmError
from pydrm.handlers.websocket.kind import error_for
from pydrm.testing.ports import Ports
from tests.agent.agent_cluster import Actor, AgentCluster
from tests.scenarios.rate_limits.naive import LEASE_TTL_S, wait_while
from tests.scenarios.rate_limits.provider import HOST, now
from tests.support.virtual_time import VirtualHost

# The defaults of a node.
DRAIN_TIMEOUT_S = 20
HAND_OVER_S = 14
EVEN_AFTER_S = 60


class Nodes:
    """
    Whole nodes with default settings, the built-in kinds and real sockets.

    Attributes:
        managers: The running nodes, by name.
    """

    def __init__(self, trial, provider, clock):
        self.managers = {}
        self._trial = trial
        self._provider = provider
        self._clock = clock
        self._crashed = []

    @property
    def drm(self):
        return next(iter(self.managers.values()))

    @contextlib.asynccontextmanager
    async def running(self):
        with tempfile.TemporaryDirectory() as self._directory, Ports() as ports:
            self._peers = {name: f"{HOST}:{ports.reserve()}" for name in self._trial.node_names}
            async with self._provider.serving() as self._address:
                try:
                    await asyncio.gather(*map(self.start, self._peers))
                    if rate := self._trial.budget:
                        await self.drm.budgets.set(HOST, connects_per_second=rate)
                    await asyncio.sleep(LEASE_TTL_S + 1)
                    await self.drm.balance()
                    yield
                finally:
                    await asyncio.gather(*(drm.stop() for drm in [*self.managers.values(), *self._crashed]))

    async def start(self, name):
        self.managers[name] = ResourceManager(
            cluster="limits",
            node=name,
            bind=self._peers[name],
            peers=self._peers,
            data_dir=f"{self._directory}/{name}",
            host=VirtualHost(self._clock, f"{name}{self._trial.seed}{now():.0f}"),
        )
        await self.managers[name].start()

    async def stop(self, name):
        await self.managers.pop(name).stop()

    async def crash(self, name):
        self._crashed.append(drm := self.managers.pop(name))
        drm._running().fail(DrmError("crashed"))

    def balance(self):
        self._balancing = asyncio.create_task(self.drm.balance())

    def is_moving(self):
        return _is_moving(self.drm._running().engine.state)

    async def add_websockets(self):
        await self.drm.add(
            [Websocket(name, url=f"ws://{self._address}/{name}", **self._trial.fields) for name in self._provider.names]
        )

    async def add_polls(self, interval_s):
        fields = {"interval": interval_s, **self._trial.fields}
        await self.drm.add([HttpPoll(name, url=self._url(name), **fields) for name in self._provider.names])

    async def add_webhooks(self):
        fields = {"secret": "whsec_" + "A" * 32, "allow": [f"{HOST}/32"], **self._trial.fields}
        await self.drm.add([Webhook(name, url=self._url(name), topics=name, **fields) for name in self._provider.names])

    async def publish(self, name):
        await self.drm.publish(name, {})

    def _url(self, name):
        return f"http://{self._address}/{name}"


class Agents(AgentCluster):
    """The real agents and state machine, without Raft or sockets. Much faster than `Nodes`, but only for websockets."""

    def __init__(self, trial, provider):
        super().__init__()
        self.state.set_settings(replace(self.state.settings, lease_ttl_ms=LEASE_TTL_S * 1000))
        self._trial = trial
        self._provider = provider
        self._random = Random(trial.seed)
        self._rebalancing = None
        self._actor = Actor()
        self._actor.script = self._attempt
        self._actor.held_back_as = lambda resource: HOST
        self._actor.only_guarded_sockets = True

    def do(self, command):
        if isinstance(command, Join):
            command = replace(command, lease_ttl_ms=LEASE_TTL_S * 1000)
        return super().do(command)

    @contextlib.asynccontextmanager
    async def running(self):
        self._leader = self.lead(0.1)
        for name in self._trial.node_names:
            await self.start(name)
        if self._trial.budget:
            self.limit(HOST, connects_per_s=self._trial.budget)
        await asyncio.sleep(LEASE_TTL_S + 1)
        self.balance()
        yield

    async def start(self, name):
        agent = self.add_node(name, self._actor).agent
        agent._node.random.seed(f"{name}{self._trial.seed}{now()}")
        agent.budgets_changed(list(self.state.budgets))
        self.do(Place())
        if self._rebalancing is not None:
            self._rebalancing.cancel()
        self._rebalancing = asyncio.get_running_loop().call_later(EVEN_AFTER_S, self.balance)

    async def stop(self, name):
        agent = self.nodes[name].agent
        if len(self.nodes) > 1:
            agent.hand_over_by(now() + HAND_OVER_S)
            self.drain(name)
            await wait_while(lambda: self.state.held_count(name, agent.incarnation), DRAIN_TIMEOUT_S, every_s=0.05)
        await agent.close()
        self.do(Resign(name, agent.incarnation))
        self.nodes.pop(name).task.cancel()

    async def crash(self, name):
        self._crashed = self.nodes.pop(name)
        self._crashed.lose_lease()
        await asyncio.sleep(LEASE_TTL_S)
        self._crashed.expire()

    def balance(self):
        self.do(Even(self.state.next_incarnation - 1))

    def is_moving(self):
        return _is_moving(self.state)

    async def add_websockets(self):
        for first in range(0, self._trial.count, 500):
            self.add(*self._provider.names[first : first + 500], group=HOST, host=HOST, **self._trial.fields)

    async def _attempt(self, hold):
        status, wait_s = await self._provider.request(hold.resource.id)
        failure = FailedAttempt(
            f"HTTP {status}", status, retry_after_s=wait_s if status in (429, 503) else None, reached=True
        )
        if status == 200:
            hold.ready()
            await self._provider.hold(hold.resource.id)
            context_of(hold).attempts.connection_lost()
            failure = FailedAttempt("the connection was lost")
        raise error_for(failure, context_of(hold), self._random, has_hook=False)


def _is_moving(state):
    return any(one.phase in (Phase.OPENING, Phase.RELEASING) for one in state.assignments.values())
