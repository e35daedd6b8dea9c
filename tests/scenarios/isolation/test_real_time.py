"""
Isolation in real time, with real servers and callbacks that cost CPU time. Virtual time cannot show blocking.

The checks count the troubled customer's callbacks instead of seconds, so that a busy machine doesn't fail them. Only a
sleep on the event loop needs a clock.
"""

import asyncio
import contextlib
import json
import logging
import sys
import threading
import time
from subprocess import PIPE

import pytest
import redis.asyncio

from pydrm import ResourceManager
from pydrm.handlers.delivery import turn_length
from pydrm.system.clock import SystemClock
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import Cluster
from tests.scenarios.isolation.provider import kind_of
from tests.scenarios.isolation.troubles import hang
from tests.scenarios.isolation.world import CALLBACK_KINDS, KINDS, Trouble, World
from tests.support.servers import redis_server
from tests.support.waiting import PATIENCE_S, SteadyClock, until

HOST = "127.0.0.1"
# The lease is long enough for a busy machine. Without fast takeover, a failover would take that long too.
SETTINGS = {"cluster": "test", "lease_ttl": 60, "stall_timeout": 60, "fast_takeover": "always", "drain_timeout": 1}

CALLBACK_S = 0.005
# A turn has four callbacks, and a task that sleeps may miss up to three turns. A busy machine only makes that fewer.
CALLS_MAX = 20
PAUSE_MAX_S = 3.0

# The bystanders must get all their messages before the troubled customer has had this many callbacks. They need about
# 100. Her backlogs are longer.
BUDGET = 3000
ROUNDS = 3

# A node for the test to kill. It gets the settings as its argument.
DOOMED_NODE = """
import asyncio, json, sys, pydrm

async def ignore(message):
    pass

async def main():
    drm = pydrm.ResourceManager(**json.loads(sys.argv[1]))
    for name in ("ann", "async", "def"):
        drm.on_message(name)(ignore)
    async with drm:
        print("joined", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


class RealWorld(World):
    """
    One node on a real event loop. Without *redis_port*, there are no Redis resources.

    Attributes:
        calls: How often ann's callback has run. Each call computes for `CALLBACK_S`, and every tenth then raises.
    """

    def __init__(self, cluster, redis_port=None):
        super().__init__(cluster, Trouble(callback=self._compute))
        self._redis_port = redis_port
        self.calls = self._calls_seen = self._most_calls = self._pause_s = 0
        self.bystanders = []

    async def start(self, **settings):
        self._port = int((await self.cluster.serve_http(self.provider.handle)).rpartition(":")[2])
        if self._redis_port is not None:
            client = redis.asyncio.Redis(host=HOST, port=self._redis_port, socket_timeout=PATIENCE_S)
            self.redis = await self.cluster.cleanups.enter_async_context(client)
        self.drm = ResourceManager(node="b", even_after=3600, **SETTINGS, **settings)
        self._register(self.drm)
        await self.drm.start()
        self.cluster.cleanups.push_async_callback(self.drm.stop)

    async def add(self, troubled, copies=1, bystander_kinds=KINDS):
        """Add ann's resources of the kinds *troubled*, and two bystanders of each kind. Wait until all are open."""
        kinds = [kind for kind in bystander_kinds if self._redis_port or not kind.startswith("redis")]
        often = {"http_poll": {"interval": 0.2}}
        self.bystanders = [
            self.resource(f"bob:{kind}:{callback}", HOST, callback, **often.get(kind, {}))
            for kind in kinds
            if kind != "source.http"
            for callback in ("async", "def")
        ]
        self.troubled = [self.resource(f"ann:{kind}:{n}", HOST, "ann") for kind in troubled for n in range(copies)]
        await self.drm.add([*self.bystanders, *self.troubled], timeout=PATIENCE_S)
        await until(lambda: self.are_open([*self.bystanders, *self.troubled]))

    def are_open(self, resources, holder=None):
        rows = [self.drm.resource(resource.id) for resource in resources]
        return all(row["state"] == "open" and holder in (None, row["holder"]) for row in rows)

    def replay(self, length):
        """Have ann's lasting connections begin with a backlog from now on. Her other requests hang."""

        async def respond(provider, request):
            if kind_of(request) not in ("websocket", "http_stream"):
                return await hang()
            backlogs = [['{"n": 0}'] * length]
            return await provider.push(request, lambda: backlogs.pop() if backlogs else [])

        self.provider.respond = respond

    @contextlib.asynccontextmanager
    async def during_the_trouble(self):
        """Make ann's callback cost CPU time. After the block, check the bystanders and the app's loop."""
        watching, self._is_troubled = asyncio.create_task(self._watch()), True
        try:
            yield
            await self.until(lambda: self.calls > CALLS_MAX)
            sessions = {one.id: self.provider.sessions[one.id] for one in self.bystanders}
            for _ in range(ROUNDS):
                await self._send_round()
        finally:
            self._is_troubled = False
            watching.cancel()
            await asyncio.wait({watching})
        assert self._most_calls <= CALLS_MAX, "ann's callbacks have kept the app from running"
        assert self._pause_s <= PAUSE_MAX_S, "the event loop has paused"
        assert sessions == {id: self.provider.sessions[id] for id in sessions}
        assert self.are_open(self.bystanders)
        assert not [text for name in ("node.fenced", "message.overflow", "bug") for text in self.cluster.logged(name)]

    async def until(self, condition):
        await until(lambda: condition() or not self._is_troubled)
        assert self._most_calls <= CALLS_MAX, "ann's callbacks have kept the app from running"
        assert self.calls < BUDGET, "the bystanders are waiting for ann's backlog"

    async def _send_round(self):
        self.provider.add_message()
        number = self.provider.newest
        await self.drm.publish("news", {"n": number}, timeout=PATIENCE_S)
        for one in self.bystanders:
            if one.kind == "redis_pubsub":
                await self.redis.publish(one.id, json.dumps({"n": number}))
            elif one.kind == "redis_stream":
                await self.redis.xadd(one.id, {"n": number})
        await self.until(lambda: all(number in self.provider.arrived_at[one.id] for one in self.bystanders))

    async def _compute(self, message):
        until_s = time.thread_time() + CALLBACK_S
        while time.thread_time() < until_s:
            sum(range(100))
        self.calls += 1
        self._most_calls = max(self._most_calls, self.calls - self._calls_seen)
        # Once the test has failed, don't work through the rest of the backlog.
        if self._most_calls > CALLS_MAX or self.calls >= BUDGET:
            self._is_troubled = False
        if self.calls % 10 == 0:
            raise ValueError("the record is invalid")

    async def _watch(self):
        """Stand for a task of the app. Another thread keeps its clock going, which skips a pause of the process."""
        clock, has_ended = SteadyClock(), threading.Event()

        def keep_time():
            while not has_ended.wait(0.02):
                clock.now()

        threading.Thread(target=keep_time).start()
        try:
            while True:
                self._calls_seen, began_at = self.calls, clock.now()
                await asyncio.sleep(0.005)
                self._pause_s = max(self._pause_s, clock.now() - began_at)
        finally:
            has_ended.set()


def play(scenario, redis_port=None):
    async def main(ports):
        cluster = Cluster(SystemClock(), ports)
        async with cluster.cleanups:
            logging.getLogger().addHandler(cluster)
            cluster.cleanups.callback(logging.getLogger().removeHandler, cluster)
            await scenario(RealWorld(cluster, redis_port))

    with Ports() as ports:
        asyncio.run(main(ports))


@pytest.fixture(autouse=True)
def _short_turns(monkeypatch):
    """A busy machine looks like a busy app, beside which turns grow. test_app_load.py checks that in virtual time."""
    monkeypatch.setattr(turn_length, "TURN_MAX_S", turn_length.TURN_S)


@pytest.fixture
def redis_port(tmp_path):
    with redis_server(tmp_path, "--appendonly", "no") as server:
        yield server.port


@pytest.mark.costly
def test_backlog_of_a_websocket():
    async def scenario(world):
        await world.start()
        await world.add(["websocket"])

        async with world.during_the_trouble():
            world.replay(2 * BUDGET)
            await world.drm.reconnect("ann:websocket:0", timeout=PATIENCE_S)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["redis_pubsub", "redis_stream"])
def test_backlog_in_redis(redis_port, kind):
    async def scenario(world):
        await world.start()
        await world.add([kind])
        command = "'PUBLISH', KEYS[1], '{}'" if kind == "redis_pubsub" else "'XADD', KEYS[1], '*', 'n', 0"

        async with world.during_the_trouble():
            await world.redis.eval(f"for _ = 1, {2 * BUDGET} do redis.call({command}) end", 1, f"ann:{kind}:0")

    play(scenario, redis_port)


@pytest.mark.slow
def test_polls_that_fall_due_together(redis_port):
    async def scenario(world):
        await world.start()
        await world.add(["http_poll"], copies=60)
        world.provider.add_message()

        async with world.during_the_trouble():
            await asyncio.gather(*(world.drm.refresh(one.id, timeout=PATIENCE_S) for one in world.troubled))

    play(scenario, redis_port)


@pytest.mark.slow
@pytest.mark.linux
def test_backlogs_and_a_hanging_server_during_a_failover(redis_port):
    async def scenario(world):
        a, b = (f"{HOST}:{world.cluster._ports.reserve()}" for _ in "ab")
        await world.start(bind=b, peers={"b": b})
        await world.drm.cordon("b", timeout=PATIENCE_S)
        settings = json.dumps(SETTINGS | {"node": "a", "role": "worker", "bind": a, "peers": {"b": b}})
        command = (sys.executable, "-c", DOOMED_NODE, settings)
        node = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
        try:
            assert await node.stdout.readline() == b"joined\n"
            await world.add(["websocket", "http_stream", "http_poll", "webhook"], 10, (*CALLBACK_KINDS, "webhook"))
            assert world.are_open(world.bystanders, "a")
            await world.drm.uncordon("b", timeout=PATIENCE_S)
            world.replay(BUDGET // 10)
        finally:
            node.kill()

        async with world.during_the_trouble():
            await node.wait()
            await world.until(lambda: world.are_open(world.bystanders, "b"))

    play(scenario, redis_port)
