"""
A group with a budget, at a provider that records each attempt and connection with its node.

The nodes use the shortcuts of `benchmarks.providers`, without Raft or sockets, which makes long outages cheap.
"""

import asyncio
import contextlib
import socket
import tempfile
from collections import Counter
from random import Random
from typing import NamedTuple
from unittest import mock

from benchmarks.providers import shortcuts
from benchmarks.providers.case import Case
from pydrm import HttpPoll, ResourceManager, Websocket
from tests.scenarios.rate_limits.naive import wait_while
from tests.scenarios.rate_limits.provider import HOST, Meter, now
from tests.support.virtual_time import VirtualHost, VirtualTime

GROUP = "vendor"

# With the default, renewals would take most of the CPU time.
LEASE_TTL_S = 15


def run(scenario, nodes=3, seed=0, **settings):
    """Return the result of the coroutine function *scenario*, which gets a node and the `Provider`."""
    case, provider = Case("websocket", 0, nodes), Provider(seed)
    peers = {name: f"{HOST}:{port}" for port, name in enumerate(case.node_names, 7000)}
    settings = {"cluster": "test", "peers": peers, "lease_ttl": LEASE_TTL_S, **settings}

    async def start(name):
        own = {"node": name, "bind": peers[name], "data_dir": f"{directory}/{name}", "labels": {"name": name}}
        drm = ResourceManager(host=VirtualHost(clock, f"{name} {seed}"), **own, **settings)
        await drm.start()
        return drm

    async def main():
        managers = await asyncio.gather(*map(start, peers))
        try:
            await asyncio.sleep(LEASE_TTL_S + 1)
            return await scenario(managers[0], provider)
        finally:
            await asyncio.gather(*(drm.stop() for drm in managers))

    with tempfile.TemporaryDirectory() as directory, VirtualTime() as clock, contextlib.ExitStack() as patches:
        patches.callback(mock.patch.stopall)
        shortcuts.install(case, provider, clock)
        # The shortcuts would abort the whole test run instead.
        patches.enter_context(mock.patch.object(socket.socket, "connect", side_effect=AssertionError))
        return clock.run(main())


def websockets(count, prefix="r", **fields):
    return _resources(Websocket, "ws", count, prefix, fields)


def polls(count, prefix="r", **fields):
    return _resources(HttpPoll, "http", count, prefix, fields)


def _resources(kind, scheme, count, prefix, fields):
    fields = {"url": f"{scheme}://{HOST}:8080/{{id}}", "headers": {"X-Node": "{node}"}, "budget": GROUP, **fields}
    return [kind(f"{prefix}{number}", **fields) for number in range(count)]


class Attempt(NamedTuple):
    at: float
    resource: str
    node: str
    status: int | str


class Provider:
    """
    Attributes:
        limits: The rate limits that it enforces with status 429. It only records the connections.
        open: The attempt of each open connection, by the future that ends it.
        most_open: The highest number of simultaneous connections of each node, and of all under "".
    """

    def __init__(self, seed):
        self.limits = []
        self.attempts = []
        self.open = {}
        self.most_open = Counter()
        self._random = Random(seed)
        self._meter = Meter(self.limits, self._random)
        self._fails, self._status = lambda attempt: False, None
        self._accepted = {}

    @contextlib.contextmanager
    def failing(self, status=500, only=lambda attempt: True):
        """Drop the connections that *only* selects, and respond to such attempts with *status*."""
        self._fails, self._status = only, status
        for ended, attempt in self.open.items():
            if only(attempt) and not ended.done():
                ended.set_result(None)
        yield
        self._fails = lambda attempt: False

    def connected_resources(self):
        return {attempt.resource for attempt in self.open.values()}

    def attempts_in_last(self, seconds):
        return [attempt for attempt in self.attempts if attempt.at > now() - seconds]

    async def until_open(self, count, seconds):
        await wait_while(lambda: len(self.connected_resources()) < count, seconds, every_s=1)
        assert len(self.connected_resources()) == count

    # --- called by the shortcuts -------------------------------------------------------------------------------------

    async def request(self, name, node, event=None):
        attempt = Attempt(now(), name, node, 200)
        await asyncio.sleep(self._random.uniform(0.010, 0.015))
        if self._fails(attempt):
            attempt = attempt._replace(status=self._status)
        elif self._meter.wait_s(now()):
            attempt = attempt._replace(status=429)
        self.attempts.append(attempt)
        await asyncio.sleep(3600 if attempt.status == "timeout" else 0.03)
        self._accepted[name] = attempt
        return attempt.status, 0

    @contextlib.contextmanager
    def connected(self, name):
        self.open[ended := asyncio.Future()] = self._accepted[name]
        self.most_open |= Counter(place for attempt in self.open.values() for place in (attempt.node, ""))
        try:
            yield ended
        finally:
            del self.open[ended]
            if not ended.done():
                ended.set_result(None)
