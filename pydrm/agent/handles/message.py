"""
Data that a handler delivers to the application, together with the hold under which it arrived.
"""

from __future__ import annotations

from typing import Any

import attrs

from pydrm.agent.events.publishing import Publication
from pydrm.agent.handles.hold import Connection, Hold
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import Permanent
from pydrm.text.timeouts import Timeout, seconds_of


@attrs.frozen
class Message:
    """
    Data that arrived for a resource while this node held it.

    Attributes:
        data: The data as received (str for text, bytes for binary), or as decoded by the resource's kind.
        hold: The hold under which the data arrived.
    """

    data: Any
    hold: Hold = attrs.field(repr=False)
    _connection: Connection | None = attrs.field(default=None, kw_only=True, repr=False, eq=False)

    @property
    def resource(self) -> Resource:
        """The definition of the resource that the data is for."""
        return self.hold.resource

    @property
    def token(self) -> int:
        """The fencing token under which the data arrived. Pass it to systems that must reject a previous holder."""
        return self.hold.token

    @property
    def valid(self) -> bool:
        """Whether this node still holds the resource. Check it right before an action that must not happen twice."""
        return self.hold.valid

    async def checkpoint(self, value: Json | bytes) -> None:
        """Save *value* as the application's position and wait until it is stored; see `Hold.checkpoint`."""
        await self.hold.checkpoint(value)

    def note_checkpoint(self, value: Json | bytes) -> None:
        """Save *value* soon, without waiting; see `Hold.note_checkpoint`."""
        self.hold.note_checkpoint(value)

    async def reply(self, data: str | bytes) -> None:
        """Send *data* over the connection on which this message arrived; see `Hold.send`."""
        await self.hold.send(data)

    def reconnect(self, why: str = "") -> None:
        """
        Close the connection on which this message arrived and open a new one. *why* is shown in the status and in logs.

        Messages that were already received are still delivered; to drop them, raise `Reconnect` in the callback
        instead. Repeated calls for the same connection have no effect.

        Raises:
            Permanent: Resources of this kind have no connection of their own.
        """
        if self._connection is None:
            raise Permanent(f"a resource of kind {self.resource.kind!r} has no connection of its own")
        self._connection.reconnect(why)

    async def publish(
        self, topic: str, payload: bytes | str | Json, *, event_id: str | None = None, timeout: Timeout = 10
    ) -> Publication:
        """
        Publish an event derived from this message, but only while the hold is valid; see `Hold.publish`.

        In contrast, `ResourceManager.publish` publishes even if another node has taken over the resource and may
        already have published the same event.
        """
        return await self.hold.publish(topic, payload, event_id=event_id, timeout=seconds_of(timeout))
