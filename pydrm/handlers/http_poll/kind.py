"""
The handler of the "http_poll" kind: a URL that one node at a time requests at an interval.

A poller saves its progress in its checkpoint (see `position`), so the next holder keeps the schedule and does not
report the same content again.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator
from importlib import import_module
from typing import TYPE_CHECKING

from pydrm.agent.handles.hold import Hold
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.fields.rate_limit_key import group_of, held_back_as
from pydrm.handlers.fields.reader import FieldReader, callback_name, read_held
from pydrm.handlers.fields.route import Route, route_fields
from pydrm.handlers.fields.secrets import Secrets
from pydrm.handlers.http.connect_hook import ConnectHooks
from pydrm.handlers.http.request_hook import HookedClient, RequestHook, check_hook, hook_warnings
from pydrm.handlers.http_poll.circuit_breakers import CircuitBreakers
from pydrm.handlers.http_poll.plan import FIELDS, MAY_HOLD_SECRETS, PollPlan
from pydrm.handlers.http_poll.poller import Poller
from pydrm.system.clock import Clock, Random

if TYPE_CHECKING:
    from pydrm.handlers.http.client import HttpClient


class HttpPollKind:
    """
    Polls a URL. The fields are documented in docs/http-poll.md.

    A resource is open after its first usable response: one with a status of 200 to 299 whose body is not too long and
    can be decoded. After a move it is open at once if the last poll succeeded.

    Attributes:
        counts: The responses that did not reach a callback.
        hooks: The registered `on_request` hooks.
    """

    # The handler only uses guarded connections.
    only_guarded_sockets = True
    _only_requests = True

    table = FIELDS
    fields = FIELDS.strict

    def __init__(
        self,
        callbacks: Callbacks,
        *,
        clock: Clock,
        random: Random,
        counts: Counts | None = None,
        hooks: ConnectHooks | None = None,
    ) -> None:
        self.hooks = ConnectHooks("on_request") if hooks is None else hooks
        self.counts = counts or Counts()
        self._circuits = CircuitBreakers()
        self._callbacks = callbacks
        self._clock = clock
        self._random = random
        self._clients: dict[Route, HttpClient] = {}
        self._users: Counter[Route] = Counter()

    def validate(self, resource: Resource) -> None:
        read = FieldReader.of(resource, may_hold_secrets=MAY_HOLD_SECRETS)
        PollPlan.of(read)
        check_hook(resource, self.hooks)
        for name in ("on_change", "on_response", "next_request"):
            read.field(name, callback_name(self._callbacks))

    def remark_on(self, resource: Resource) -> str:
        return FIELDS.warning(resource, *hook_warnings(resource, self.hooks))

    def group(self, resource: Resource) -> str:
        return group_of(resource)

    def held_back_as(self, resource: Resource) -> str:
        return held_back_as(resource)

    async def run(self, hold: Hold) -> None:
        secrets = await Secrets.held(hold, MAY_HOLD_SECRETS)
        plan = read_held(hold, secrets, PollPlan.of)
        route = await Route.held(hold, route_fields(hold.resource))
        with secrets.redacted():
            await self._poll(plan, hold, route)

    async def _poll(self, plan: PollPlan, hold: Hold, route: Route) -> None:
        hook = RequestHook.of(hold, self.hooks)
        async with self._shared_client(route) as client:
            await Poller(
                plan,
                hold,
                client if hook is None else HookedClient(client, hook),
                self._circuits,
                self._callbacks,
                clock=self._clock,
                random=self._random,
                counts=self.counts,
            ).run()

    @contextlib.asynccontextmanager
    async def _shared_client(self, route: Route) -> AsyncIterator[HttpClient]:
        """Yield the client shared by all holds with *route*. It is created on first use and closed after the last."""
        self._users[route] += 1
        try:
            if route not in self._clients:
                # Import in a thread, because loading aiohttp is slow. Checking sys.modules is not enough: it also
                # contains modules that another thread is still loading.
                module = await asyncio.to_thread(import_module, "pydrm.handlers.http.client")
                if route not in self._clients:
                    self._clients[route] = module.HttpClient(route=route)
            yield self._clients[route]
        finally:
            self._users[route] -= 1
            if not self._users[route]:
                del self._users[route]
                client = self._clients.pop(route, None)
                if client is not None:
                    await client.close()
