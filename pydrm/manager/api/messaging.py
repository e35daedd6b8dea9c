"""`Sending`: the methods of `ResourceManager` that send data: to webhooks, and over the connections of resources."""

from __future__ import annotations

from collections.abc import Callable

from pydrm.agent.events.publishing import Publication
from pydrm.agent.handles.hold import Hold
from pydrm.agent.relay.relay import Delivered
from pydrm.core.state.records.resource import Json
from pydrm.manager.definitions import checked_id
from pydrm.manager.dispatch import Timeout, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode


class Sending:
    _part = ""
    # Raises Unavailable if no node runs.
    _running: Callable[[], RunningNode]

    @on_node_loop
    async def publish(
        self,
        topic: str,
        payload: bytes | str | Json,
        *,
        event_id: str | None = None,
        hold: Hold | None = None,
        timeout: Timeout = 10,
    ) -> Publication:
        """
        Publish an event: the cluster delivers it to each webhook whose topics match.

        Once this has returned, the event is delivered even if this node dies. With an *event_id* the call is safe to
        repeat: the cluster ignores an id that it remembers, for 24 hours and among the newest 100,000. Without one, a
        repeated call publishes another event.

        Args:
            topic: Words with dots between them, such as "orders.created".
            payload: Bytes, a string, or JSON values; at most 262,144 bytes.
            event_id: The id that receivers get, in printable ASCII; `pydrm.event_id` makes one.
            hold: The hold of the handler that publishes. Once it is over, the event is refused.

        Raises:
            ConfigurationError: The topic, the payload or the id cannot be used; nothing was published.
            Fenced: *hold* is over; nothing was published.
            ClusterRefused: The cluster has no room for the event (reason "full"), or too many webhooks match
                ("invalid").
            Unavailable: No majority answered in time. The event may still be published; repeat the call if it has an
                *event_id*.
        """
        if hold is not None:
            return await hold.publish(topic, payload, event_id=event_id, timeout=seconds_of(timeout))
        publishing = self._running().publishing
        return await publishing.publish(topic, payload, event_id=event_id, by=None, timeout=seconds_of(timeout))

    @on_node_loop
    async def send(self, id: str, data: str | bytes, *, timeout: Timeout = 10) -> Delivered:
        """
        Send *data* over the connection that the holder of a resource has open; return the holder and its token.

        Any node can send. Returns when the holder has given *data* to its operating system, under a hold that was valid
        before and after. *data* may still be lost with the connection: only the third party knows whether it arrived.
        Data from one node to one resource is sent in the order of the calls. While the resource moves or opens, *data*
        waits for the next holder. Nothing is sent twice.

        Args:
            data: At most 1 MiB; a str is sent as text, bytes as binary.

        Raises:
            ConfigurationError: *data* is neither str nor bytes.
            ClusterRefused: Nothing was sent. The reasons: there is no such resource ("not-found"), no node held it in
                time ("not-held"), it was not open in time, or is failing ("not-open"), its kind cannot send
                ("no-send"), its handler refuses ("refused"), or *data* is too long ("too-large").
            Unavailable: The holder did not answer in time. If `unsent` is true, nothing was sent; otherwise *data* may
                have been sent.
        """
        return await self._running().relay.send(checked_id(id), data, timeout=seconds_of(timeout))
