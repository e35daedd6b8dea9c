"""A simulated cluster whose customers, and their third parties, fail independently of each other."""

import asyncio
from collections import defaultdict
from enum import Enum, auto
from functools import partial
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import attrs

from pydrm import Hold, OutgoingRequest, Resource, ResourceManager, Temporary
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.core.decide.placement.rebalance_delay import impaired
from pydrm.handlers.base import held_back_as
from pydrm.handlers.fields.route import DIRECT
from pydrm.handlers.http.rejection import failed_response
from pydrm.handlers.http.response import HttpResponse, RequestFailed
from pydrm.handlers.webhook.poster import Post, Reply
from pydrm.testing.simulation.cluster import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.publishing import SECRET
from pydrm.testing.simulation.stage import PRODUCTION

KINDS = ("webhook", "http_poll", "feed")

# Each webhook gets an event this often, each poll is due, and the server ends each connection of a feed.
INTERVAL_S = 6


class Fault(Enum):
    NONE = auto()
    LIMITED_FOR_AN_HOUR = auto()
    LIMITED = auto()  # 429 without Retry-After
    UNAVAILABLE = auto()
    DOWN = auto()
    ALLOW_LIST = auto()  # 403, except for node a
    FIREWALL = auto()  # drops packets, except from node a
    HOOK_FAILS = auto()
    DENY_LIST = auto()  # 403 for node b


@attrs.define
class Customer:
    """
    Attributes:
        served: For each of its resources, when the third party accepted a request or a connection.
    """

    name: str
    host: str
    fault: Fault = Fault.NONE
    served: defaultdict[str, list[float]] = attrs.Factory(lambda: defaultdict(list))

    async def connect(self, node: str) -> None:
        await asyncio.sleep(0.02)
        if self.fault is Fault.DOWN:
            raise ConnectionRefusedError("connection refused")
        if self.fault is Fault.FIREWALL and node != "a":
            await asyncio.sleep(10)
            raise ConnectionError("connection timed out")

    def reply(self, node: str) -> Reply:
        return {
            Fault.LIMITED_FOR_AN_HOUR: Reply(429, {"retry-after": "3600", "Retry-After": "3600"}),
            Fault.LIMITED: Reply(429),
            Fault.UNAVAILABLE: Reply(503),
            Fault.ALLOW_LIST: Reply(200 if node == "a" else 403),
            Fault.DENY_LIST: Reply(403 if node == "b" else 200),
        }.get(self.fault, Reply(200))


class Customers(SimulatedCluster):
    """
    Three voters with the default failure settings. Webhooks and polls are the real kinds, with a simulated transport.

    Attributes:
        ever_impaired: The nodes that were impaired at any time.
        without_database: The nodes on which every hook fails.
    """

    def __init__(self, seed: int) -> None:
        self.customers: dict[str, Customer] = {}
        self.ever_impaired: set[str] = set()
        self.without_database: set[str] = set()
        self.publishes = True
        self._ticks = 0
        super().__init__(seed, settings={**PRODUCTION, "lease_ttl": 10.0, "even_after": 0})
        self.run(3.0)

    def customer(self, name: str, host: str, count: int, kinds: tuple[str, ...] = KINDS) -> Customer:
        """Add a customer with *count* resources of each of *kinds*."""
        self.customers[name] = Customer(name, host)
        for kind in kinds:
            fields: dict[str, Any] = {
                "webhook": {"secret": SECRET, "on_request": "credentials"},
                "http_poll": {"interval": INTERVAL_S, "budget": name, "on_request": "credentials"},
                "feed": {"budget": name},
            }[kind]
            for number in range(count):
                id = f"{name}-{kind}-{number}"
                if kind == "webhook":
                    # Stagger the events, so that a customer's requests don't all fail at the same instant.
                    fields["topics"] = [f"orders.{number // 3 % INTERVAL_S}"]
                self.customers[name].served[id] = []
                self.add(Resource(id, kind=kind, url=f"https://{host}/{id}", **fields), via="a")
        return self.customers[name]

    def wait(self, seconds: int) -> None:
        """Advance time, and publish events meanwhile."""
        for _ in range(seconds):
            self._ticks += 1
            if self.publishes:
                self._emit(f"orders.{self._ticks % INTERVAL_S}")
            self.scheduler.run_until(self.scheduler.now + 1)
            self.ever_impaired |= self.impaired()

    def impaired(self) -> set[str]:
        return {name for state in self._states() for name in impaired(state)}

    def late(self, customer: Customer, since: float, by_s: float) -> dict[str, float]:
        """Return the longest gap of each resource of *customer* that was more than *by_s* late after *since*."""
        gaps = {
            id: max(b - a for a, b in pairwise([since, *(at for at in times if at > since), self.scheduler.now]))
            for id, times in customer.served.items()
        }
        return {id: gap for id, gap in gaps.items() if gap > INTERVAL_S + by_s}

    def holders(self, customer: Customer) -> set[str]:
        assignments = self._states()[0].assignments
        return {holder.node for id in customer.served if (holder := assignments[id, 0].holder) is not None}

    def _set_up(self, manager: ResourceManager, host: SimHost) -> None:
        # Due times need clocks that agree.
        host.clock.wall = lambda: 1_800_000_000.0 + self.scheduler.now

        async def post(context: HoldContext, post: Post) -> Reply:
            try:
                return await self._serve(context, host)
            except ConnectionError as error:
                raise RequestFailed(str(error), sent=False) from None

        async def send(context: HoldContext, *request: object, **options: object) -> HttpResponse:
            try:
                reply = await self._serve(context, host)
            except ConnectionError as error:
                raise RequestFailed(str(error), sent=False) from None
            return HttpResponse(reply.status, reply.headers, b"")

        async def feed(hold: Hold) -> None:
            context = context_of(hold)
            reply = await self._serve(context, host)
            if reply.status != 200:
                failure = failed_response(f"HTTP status {reply.status}", reply, host.clock)
                raise failure.attach(Temporary(failure.detail, delay=context.attempts.failed(failure)))
            hold.ready()
            await asyncio.sleep(INTERVAL_S)
            # Described as a built-in kind does. Otherwise this would be a handler that keeps raising after `ready`.
            raise FailedAttempt("closed by the server").attach(Temporary("closed by the server"))

        @manager.on_request("credentials")
        async def credentials(request: OutgoingRequest) -> None:
            if host.name in self.without_database or self._customer_of(request.resource).fault is Fault.HOOK_FAILS:
                raise ConnectionError("the database is unavailable")

        transport = SimpleNamespace(post=post, send=send, route=DIRECT, close=partial(asyncio.sleep, 0))
        manager._built_in.webhook.use(lambda: transport)
        manager._kinds.get("http_poll")._client_class = lambda route: transport
        manager._kinds.register("feed", SimpleNamespace(run=feed, validate=lambda _: None, held_back_as=held_back_as))

    def _emit(self, topic: str) -> None:
        self._send("a", "publish", lambda manager: manager.publish(topic, {}))

    def _customer_of(self, resource: Resource) -> Customer:
        return self.customers[resource.id.partition("-")[0]]

    async def _serve(self, context: HoldContext, host: SimHost) -> Reply:
        customer = self._customer_of(context.resource)

        async def connect() -> None:
            await self.third_party.leave(host)
            await customer.connect(host.name)

        context.attempts.connecting(connect)
        await connect()
        context.attempts.connected()
        reply = customer.reply(host.name)
        if reply.status == 200:
            customer.served[context.resource.id].append(self.scheduler.now)
        return reply
