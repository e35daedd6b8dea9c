"""One handle without an agent, in virtual time. Its backoff is constant, so that tests can compare whole schedules."""

import asyncio
import math
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

from pydrm.agent.handles.app_code.leftovers import Leftovers
from pydrm.agent.handles.handle import NO_HOOKS, Handle
from pydrm.agent.handles.interface.context import HoldContext, HoldServices
from pydrm.agent.handles.parts.services import CheckpointStore
from pydrm.agent.handles.status.handle_status import HandleServices
from pydrm.agent.lease.early_close import EarlyClose
from pydrm.agent.lease.fence import Fence
from pydrm.agent.lease.lease import Lease
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.handler_feed import HandlerFeed
from pydrm.system.backoff import Backoff
from pydrm.testing.held.handle import registry_of
from tests.agent.agent_cluster import LoopClock

BACKOFF_S = 30
CLOSE_TIMEOUT_S = 2
DRAIN_TIMEOUT_S = 20

CONNECTION, POLL, WEBHOOK, SOURCE = "custom", "http_poll", "webhook", "source.customers"


async def ignore(message):
    pass


class OneHandle:
    """
    Runs *scripts* one after another as the handler, and repeats the last. Its `on_message` callback is named "store".

    Attributes:
        runs: When each run began, in seconds since the start.
        give_ups: When the handle gave the resource up.
        conditions: The condition at each reported change.
    """

    def __init__(
        self,
        *scripts,
        kind=CONNECTION,
        guarded=True,
        hooks=NO_HOOKS,
        callback=ignore,
        files=None,
        backoff_s=BACKOFF_S,
        token=7,
    ):
        self.runs, self.give_ups, self.conditions = [], [], []
        self.only_guarded_sockets, self._scripts = guarded, scripts
        self._clock = clock = LoopClock()
        self._began_at = clock.now()
        self.fence, self.lease, self.checkpoints = Fence(), Lease(), Mock(CheckpointStore)
        self.lease.incarnation, self.lease.deadline = 1, math.inf
        services = HandleServices(
            clock,
            self.fence,
            self.checkpoints,
            EarlyClose(self.lease, clock),
            Leftovers(clock),
            on_change=lambda handle: self.conditions.append(handle.condition),
            on_give_up=lambda handle: self.give_ups.append(self.elapsed_s),
            drain_timeout_s=DRAIN_TIMEOUT_S,
            new_feed=partial(HandlerFeed, registry_of({"store": callback}), Counts()),
        )
        backoff = Backoff(SimpleNamespace(random=lambda: 1.0), base_s=backoff_s, cap_s=backoff_s)
        self.handle = Handle(("r", 0), token, services, backoff=backoff, give_up_after=10, files=files)
        resource = Resource("r", kind=kind)
        self.context = HoldContext(resource, token, 1, HoldServices("a", self.lease, self.fence, clock), self.handle)
        self.hold = self.context.hold
        self.task = asyncio.create_task(self.handle.run(self, self.context, hooks, CLOSE_TIMEOUT_S))
        self.handle.run_by(self.task)
        self.task.add_done_callback(self.handle)

    @property
    def elapsed_s(self):
        return round(self._clock.now() - self._began_at, 3)

    async def at(self, elapsed_s):
        """Wait until *elapsed_s* seconds after the start."""
        await asyncio.sleep(elapsed_s - self.elapsed_s)

    async def release(self):
        await self.handle.end(CLOSE_TIMEOUT_S, DRAIN_TIMEOUT_S)

    def delay_renewal(self):
        """Leave the lease two seconds, so that unguarded handlers must close."""
        self.lease.close_at, self.lease.close_s = self._clock.now(), 2.0
        self.lease.deadline = self.lease.close_at + 2

    def renew(self):
        self.lease.close_at = self.lease.deadline = math.inf

    async def run(self, hold):
        script = self._scripts[min(len(self.runs), len(self._scripts) - 1)]
        self.runs.append(self.elapsed_s)
        await script(hold)
