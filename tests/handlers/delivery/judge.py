"""
Scores what live feeds lose, overwrite, repeat and delay, for each pair of a kind of feed and a fault of the app.

pydrm's own handles and websocket kind read real sockets in virtual time, with default settings. The server never
replays, and closes a connection that leaves a ping unanswered for 20 s.

Each message is a new value for one of a few keys. The app first writes it to a cache, and then does what may fail. So
even a late call that fails overwrites a newer value.
"""

import asyncio
import json
import math
from collections import Counter
from random import Random
from typing import NamedTuple

from websockets.asyncio.server import broadcast, serve

from pydrm import Websocket
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.testing.held.handle import Held

FAULT_AT, DISCONNECT_AT, DEPLOY_AT = 10, 25.1, 100.1
CALL_S, TIMEOUT_S = 0.01, 10


class SdkError(Exception):
    pass


class Shape(NamedTuple):
    """The mean seconds between a feed's messages, their size, and the seconds between its heartbeats."""

    every_s: float
    size: int
    heartbeat_s: float = math.inf


# The busy one fills a connection's own buffer within a minute.
SHAPES = [Shape(60, 200), Shape(1, 20_000), Shape(5, 200, 3), Shape(90, 200, 8)]


class Fault(NamedTuple):
    """An outage of *down_s* seconds, or else a share of *bad* messages. Both raise *error*."""

    error: type[Exception]
    down_s: float = 0
    bad: float = 0


class Case:
    """One resource, with its server's and its app's records."""

    def __init__(self, shape, fault, seed, now):
        self.shape, self.fault, self.now, self.random = shape, fault, now, Random(seed)
        self.connection = None
        self.sent = 0
        self.good, self.stored, self.returned = [], [], set()
        self.calls, self.cache, self.delays_s = Counter(), {}, []

    @property
    def lost(self):
        return len(set(self.good) - set(self.stored))

    @property
    def overwritten(self):
        """The number of keys that end with an older value than one that was stored."""
        newest = {number % 3: number for number in sorted(self.stored)}
        return sum(self.cache[key] < number for key, number in newest.items())

    async def produce(self):
        due_at, heartbeat_at = self.random.expovariate(1 / self.shape.every_s), self.shape.heartbeat_s
        while (at := min(due_at, heartbeat_at)) < FAULT_AT + (self.fault.down_s or 130) + 25:
            await asyncio.sleep(math.ceil(at * 4) / 4 - self.now())  # so that many timers share an iteration
            if at == heartbeat_at:
                heartbeat_at += self.shape.heartbeat_s
                self._send({})
            else:
                due_at += self.random.expovariate(1 / self.shape.every_s)
                is_bad = self.random.random() < self.fault.bad
                self._send({"at": self.now(), "is_bad": is_bad, "text": "x" * self.shape.size})

    def _send(self, data):
        if self.connection is None:
            return  # no rule can get what is sent between two connections
        self.sent += 1
        if data and not data["is_bad"]:
            self.good.append(self.sent)
        broadcast([self.connection], json.dumps(data | {"n": self.sent}))

    async def call(self, data):
        number = data["n"]
        if "at" in data:
            self.calls[number] += 1
            self.cache[number % 3] = number
            back_at = FAULT_AT + self.fault.down_s
            if data["is_bad"] or FAULT_AT <= self.now() < back_at:
                await asyncio.sleep(TIMEOUT_S if self.fault.error is TimeoutError else CALL_S)
                raise self.fault.error
            await asyncio.sleep(CALL_S)
            self.stored.append(number)
            self.delays_s.append(self.now() - max(data["at"], back_at if self.now() > back_at else 0))
        self.returned.add(number)


class Score(NamedTuple):
    """
    Attributes:
        uncounted: The messages for which no call has returned, less those that pydrm has counted.
        unplanned: The connections that ended without the judge's doing.
    """

    cases: list[Case]
    uncounted: int
    unplanned: int


async def play(clock, faults, event, seed):
    """Run each fault on each shape. The *event* is "", "disconnect" or "deploy"."""
    began_at, counts, connections = clock.now(), Counts(now=clock.now), Counter()
    pairs = [(shape, fault) for shape in SHAPES for fault in faults]
    cases = {f"f{n}": Case(*pair, f"{seed} {n}", lambda: clock.now() - began_at) for n, pair in enumerate(pairs)}

    async def store(message):
        await cases[message.resource.id].call(message.data)

    async def accept(connection):
        case = cases[connection.request.path[1:]]
        case.connection = connection
        connections[case] += 1
        await connection.wait_closed()
        if case.connection is connection:
            case.connection = None

    callbacks = Callbacks(clock, Random(seed))
    callbacks.register("store", store)
    kind = WebsocketKind(callbacks, clock, Random(seed), counts)

    async def start():
        holds = [Held(kind, Websocket(id, url=f"{url}/{id}", decode="json", on_message="store")) for id in cases]
        async with asyncio.timeout(60):
            while not all(case.connection for case in cases.values()):
                await asyncio.sleep(0.1)
        return holds

    async def stop(holds):
        for case in cases.values():
            case.connection = None
        await asyncio.gather(*(one.handle.end(2.0, 20.0) for one in holds))  # the default timeouts

    async with serve(accept, "127.0.0.1", 0, compression=None) as server:
        url = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        holds = await start()
        began_at = clock.now()
        producing = asyncio.gather(*(case.produce() for case in cases.values()))
        if event == "disconnect":
            await asyncio.sleep(DISCONNECT_AT)
            for case in cases.values():
                case.connection.transport.abort()
        elif event == "deploy":
            await asyncio.sleep(DEPLOY_AT)
            await stop(holds)
            holds = await start()
        await producing
        await asyncio.sleep(150)
        await stop(holds)

    unhandled = sum(case.sent - len(case.returned) for case in cases.values())
    planned = len(cases) * (2 if event else 1)
    return Score([*cases.values()], unhandled - sum(counts.lost().values()), connections.total() - planned)
