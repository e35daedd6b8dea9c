"""
Resources whose servers have no replay, and the check that no resource loses a message silently.

The server records what a connection has read, and the app what it has handled. Every other message must be counted
and logged for that resource.
"""

import asyncio
import contextlib
from collections import Counter, defaultdict
from unittest import mock

from aiohttp import web

from pydrm.agent.handles.app_code.run import CURRENT_HOLD
from pydrm.agent.handles.handover import Handover
from pydrm.agent.message_handover.drop_log import counts_drops
from pydrm.agent.supervisor import Supervisor
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.handler_feed import HandlerFeed
from pydrm.handlers.delivery.retry_buffer import RetryBuffer
from pydrm.manager.lifecycle.node import RunningNode
from tests.scenarios.built_in_kinds.link import Link
from tests.scenarios.built_in_kinds.server import Server
from tests.scenarios.failure_rules.third_party import _encode

KINDS = ["websocket", "http_stream", "redis_pubsub"]

# The log events of each counter.
EVENTS = {
    "dropped_messages": {"callback.abandoned"},
    "overflowed_messages": {"message.overflow"},
    "undecodable_messages": {"message.unusable"},
    "callback_failures": {"callback.failed"},
}

# A connection that is still open this long after a message was sent has read it. That is 500 iterations of the loop.
_READ_S = 0.005


class LiveServer(Server):
    """It sends each message once, on the connections that are open at that time. A few are not JSON."""

    def __init__(self, kind, trace):
        super().__init__(kind, trace)
        self._subscription = None

    async def _serve_stream(self, request, transport, after):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await self._push(transport, after, lambda n: response.write(b"data: %s\n\n" % self.encoded(n)))
        return response

    def encoded(self, number):
        return super().encoded(number) if number % 23 else b"{"

    async def _push(self, transport, after, send, is_wanted=lambda: True):
        def confirm(number):
            if is_wanted() and not transport.is_closing():
                self.read.add(number)

        after = self.newest
        with contextlib.suppress(ConnectionError):
            while is_wanted() and not transport.is_closing():
                for after in await self._messages_after(after):  # noqa: B020 (the next wait begins after it)
                    if is_wanted():
                        await send(after)
                        asyncio.get_running_loop().call_later(_READ_S, confirm, after)

    async def _reply(self, words):
        if words[0] == b"UNSUBSCRIBE":
            self._subscription = None
        return await super()._reply(words)

    async def _publish(self, writer):
        async def send(number):
            if not writer.is_closing():
                writer.write(_encode([b"message", b"c", self.encoded(number)]))

        self._subscription = mine = object()
        await self._push(writer.transport, 0, send, lambda: self._subscription is mine)


class LiveLink(Link):
    """A resource without a checkpoint. Its queue is short, and its callback may skip the messages that it fails on."""

    def __init__(self, id, kind, seed, force_closes, batches=False):
        super().__init__(id, kind, seed, force_closes, batches)
        self.server, self.has_replay = LiveServer(kind, self.trace), False
        self._actions += [self.burst] * 6 + [self.break_callback]

    def _fields(self, address):
        fields = super()._fields(address)
        if not self.batches:
            fields["on_message"] = self._choose(["", "skip "]) + fields["on_message"]
        fields["queue"] = self._choose([4, 100])
        if self.kind != "redis_pubsub":
            fields["when_full"] = self._choose(["wait", "drop_oldest", "disconnect"])
        if self.kind == "websocket":
            fields |= {"url": f"ws://{address}/", "on_connect": self._choose([fields["on_connect"], "intercept"])}
            del fields["checkpoint_field"], fields["checkpoint_start"]
        return fields

    def _problem(self):
        if problem := super()._problem():
            self.server.add_message()
        return problem

    async def burst(self):
        for _ in range(self.trace.random.randint(5, 40)):
            self.server.add_message()
        await asyncio.sleep(self._choose([0, 0.01, 0.01]))

    async def break_callback(self):
        """Let messages pile up behind a failing one during the next action."""
        self.app.broken = "callback"
        asyncio.get_running_loop().call_later(self._choose([0.5, 3]), setattr, self.app, "broken", None)
        await self.burst()


@contextlib.contextmanager
def counters_by_resource():
    """Yield what each resource adds to the counters of any node. The nodes only keep the totals."""
    counted = defaultdict(Counter)

    def set_counter(counts, name, value):
        if name in EVENTS and value:
            counted[CURRENT_HOLD.get().resource.id][name] += value - getattr(counts, name)
        object.__setattr__(counts, name, value)

    # A lost lease drops buffered messages, and the calls of a custom kind, from outside their task.
    def in_hold(count):
        def count_in_hold(owner, *arguments, **keywords):
            with CURRENT_HOLD.set(owner._context):
                count(owner, *arguments, **keywords)

        return count_in_hold

    # The cluster drops the messages that are on their way to a next holder, when they have no hold.
    def record_drop(supervisor, drop, record=Supervisor._record_drop):
        if counts_drops(supervisor._node, supervisor._port.state):
            counted[drop.resource]["dropped_messages"] += drop.count
        record(supervisor, drop)

    with (
        mock.patch.object(Supervisor, "_record_drop", record_drop),
        mock.patch.object(RunningNode, "messages_dropped"),
        mock.patch.object(Handover, "_lost", in_hold(Handover._lost)),
        mock.patch.object(Counts, "__setattr__", set_counter),
        mock.patch.object(HandlerFeed, "_count_lost", in_hold(HandlerFeed._count_lost)),
        mock.patch.object(RetryBuffer, "_lose_all", in_hold(RetryBuffer._lose_all)),
    ):
        yield counted


def check_messages(link, counted, records):
    """Each message that *link* has read must be handled, or be among the *counted* and logged in the *records*."""
    missing = sorted(number for number in link.server.read - link.app.seen if not link.app.handled[number])
    if len(missing) > (0 if link.has_replay else counted.total()):
        link.trace.violate(f"lost the messages {missing} silently: it counted {dict(counted)}")
    own = [record for record in records if getattr(record, "resource", None) == link.id]
    for name in +counted if not link.has_replay else ():
        # A node logs an exception once for all its resources.
        among = records if name == "callback_failures" else own
        if not any(getattr(record, "event_name", None) in EVENTS[name] for record in among):
            link.trace.violate(f"counted {dict(counted)}, but has not logged its {name}")
