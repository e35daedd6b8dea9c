"""A provider with rate limits, and its record of what it accepted, rejected and missed."""

import asyncio
import contextlib
import math
from collections import Counter
from dataclasses import dataclass
from random import Random

from aiohttp import web

HOST = "127.0.0.1"
BAN_S = 300


@dataclass(frozen=True)
class Bucket:
    """A token bucket. With a burst of one, this is the default of nginx's `limit_req`."""

    per_s: float
    burst: int = 1


@dataclass(frozen=True)
class Window:
    """A number of requests in each fixed window."""

    requests: int
    seconds: float = 1


@dataclass(frozen=True)
class Concurrency:
    """A number of requests in progress at once."""

    requests: int


@dataclass(frozen=True)
class Errors:
    """Rejects a share of the requests at random."""

    share: float


@dataclass(frozen=True)
class Customers:
    """Always rejects the first *count* resources."""

    count: int


@dataclass(frozen=True)
class Outage:
    """Rejects every request in a period, but keeps its connections."""

    from_s: float = 0
    until_s: float = math.inf


@dataclass(frozen=True)
class Lifted:
    """Ends the limits that are listed after it."""

    after_s: float


@dataclass(frozen=True)
class Ban:
    """Rejects everything for `BAN_S` after this many rejections within a minute. List it first."""

    rejections: int


def now():
    return asyncio.get_running_loop().time()


class Meter:
    """
    Applies *limits* to the requests that a provider counts together, such as those of one address.

    Attributes:
        in_flight: The requests in progress. A provider with a `Concurrency` limit must keep it up to date.
    """

    def __init__(self, limits, random):
        self.bans = self.in_flight = 0
        self._limits = limits
        self._random = random
        self._tokens = math.inf
        self._filled_s = self._banned_until_s = 0
        self._windows = Counter()
        self._rejected_s = []

    def wait_s(self, at_s):
        """Count a request. Return 0 to accept it, or else the seconds until one may succeed."""
        if wait_s := self._apply_limits(at_s):
            self._rejected_s.append(at_s)
        return wait_s

    def _apply_limits(self, at_s):
        for limit in self._limits:
            match limit:
                case Lifted(after_s) if at_s > after_s:
                    break
                case Ban(rejections) if self._is_banned(rejections, at_s):
                    return self._banned_until_s - at_s
                case Bucket(per_s, burst):
                    self._tokens = min(self._tokens + per_s * (at_s - self._filled_s), burst)
                    self._filled_s = at_s
                    if self._tokens < 1:
                        return (1 - self._tokens) / per_s
                    self._tokens -= 1
                case Window(requests, seconds):
                    self._windows[at_s // seconds] += 1
                    if self._windows[at_s // seconds] > requests:
                        return seconds - at_s % seconds
                case Concurrency(requests) if self.in_flight >= requests:
                    return 1
                case Errors(share) if self._random.random() < share:
                    return 1
                case Outage(from_s, until_s) if from_s <= at_s < until_s:
                    return 5
        return 0

    def _is_banned(self, rejections, at_s):
        recent = sum(at > at_s - 60 for at in self._rejected_s[-rejections:])
        if at_s >= self._banned_until_s and recent == rejections:
            self._banned_until_s = at_s + BAN_S
            self.bans += 1
        return at_s < self._banned_until_s


class Provider:
    """
    The limits of a `Trial` apply once `begin` is called.

    Attributes:
        open: The function that drops each open connection, by resource.
        accepted, rejected: The time and the resource of each request.
        held_twice: The resources that have had two connections at once.
    """

    def __init__(self, trial):
        self.names = [f"r{number}" for number in range(trial.count)]
        self.open = {}
        self.accepted = []
        self.rejected = []
        self.held_twice = set()
        self.began = None
        self._trial = trial
        self._random = Random(trial.seed)
        self._blocked = {name for one in trial.limits if isinstance(one, Customers) for name in self.names[: one.count]}
        self._closed_at = {}
        self._gaps = []
        self._down_until = 0
        self._meter = Meter(trial.limits, self._random)

    @property
    def bans(self):
        return self._meter.bans

    def begin(self):
        self.began = now()
        self.accepted.clear()
        self._gaps.clear()
        self._closed_at = dict.fromkeys(self.closed(), now())

    def closed(self):
        """Return the resources without a connection, except those that are always rejected."""
        return [name for name in self.names if name not in self.open and name not in self._blocked]

    def gaps(self):
        """Return the duration of each period without a connection, including those that haven't ended."""
        return self._gaps + [now() - self._closed_at[name] for name in self.closed()]

    def restart(self, seconds):
        self._down_until = now() + seconds
        for drop in list(self.open.values()):
            drop()

    async def request(self, name):
        """Return the status of the response, and its Retry-After or 0."""
        await asyncio.sleep(self._random.uniform(0.005, 0.015))
        if now() < self._down_until:
            return 502, 0
        wait_s = 0 if self.began is None else self._wait_s(name, now() - self.began)
        (self.rejected if wait_s else self.accepted).append((now(), name))
        await asyncio.sleep(self._trial.latency_s)
        if not wait_s:
            return 200, 0
        return self._trial.status, math.ceil(wait_s) if self._trial.retry_after else 0

    async def hold(self, name):
        """Keep a connection without a socket until the provider drops it."""
        dropped = asyncio.Event()
        with self._connected(name, dropped.set):
            await dropped.wait()

    @contextlib.asynccontextmanager
    async def serving(self):
        """Serve HTTP and websockets, and yield the address. The path is the resource's name."""
        factory = web.Server(self._respond, access_log=None)
        server = await asyncio.get_running_loop().create_server(factory, HOST, 0, backlog=4096)
        try:
            yield f"{HOST}:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            await factory.shutdown(1)

    async def _respond(self, request):
        name = request.path[1:]
        status, wait_s = await self.request(name)
        if status != 200 or "Upgrade" not in request.headers or request.transport is None:
            return web.json_response({}, status=status, headers={"Retry-After": str(wait_s)} if wait_s else {})
        response = web.WebSocketResponse(compress=False)
        with self._connected(name, request.transport.abort):
            await response.prepare(request)
            async for _ in response:
                pass
        return response

    @contextlib.contextmanager
    def _connected(self, name, drop):
        if name in self.open:
            self.held_twice.add(name)
        self.open[name] = drop
        self._gaps.append(now() - self._closed_at.pop(name, now()))
        try:
            yield
        finally:
            if self.open.get(name) is drop:
                del self.open[name]
                self._closed_at[name] = now()

    def _wait_s(self, name, at_s):
        """Return 0 to accept a request, or else the seconds until one may succeed."""
        return self._meter.wait_s(at_s) or (5 if name in self._blocked else 0)
