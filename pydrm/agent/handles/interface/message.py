"""
Data that a handler delivers to the application, together with the hold under which it arrived.
"""

from typing import Any, Protocol

import attrs

from pydrm.agent.events.publishing import Publication
from pydrm.agent.events.publishing import event_id as derived_id
from pydrm.agent.handles.interface.hold import Hold, context_of
from pydrm.agent.handles.parts.connection import lost_sends
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import HandlerError, Permanent, Temporary
from pydrm.text.payloads import encode_message, encode_payload
from pydrm.text.timeouts import Timeout, seconds_of


class MessageConnection(Protocol):
    """The connection on which a message arrived."""

    state: dict[str, Any] | None

    def reconnect(self, why: str) -> object: ...

    def fail(self, error: HandlerError) -> None: ...


@attrs.frozen
class Message:
    """
    Data that arrived for a resource while this node held it.

    A callback may change `data`, because a built-in kind decodes the data again for a retry. An async callback gets the
    same `Message` object for each retry. To carry a value from a failed call to its retry, keep the value in `state`,
    and delete it once the message is handled. For a kind without `state`, use your own dict, with `token` as the key.

    A poll's callbacks share one response, so each attempt gets the response as the previous callback left it.

    pydrm reads `checkpoint_field` before it calls the callback. If the callback writes a position into `data`, that
    position is only saved if the message arrived without one.

    Attributes:
        data: The data as received (str for text, bytes for binary), or as decoded by the resource's kind.
        hold: The hold under which the data arrived.
    """

    data: Any
    hold: Hold = attrs.field(repr=False)
    _connection: MessageConnection | None = attrs.field(default=None, kw_only=True, repr=False, eq=False)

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

    @property
    def state(self) -> dict[str, Any]:
        """A dict for your own data, which lasts as long as the connection or the handler's run; see `Connect.state`."""
        if self._connection is None:
            raise AttributeError(f"a resource of kind {self.resource.kind!r} has no connection, and so no state")
        if self._connection.state is None:
            self._connection.state = {}
        return self._connection.state

    async def checkpoint(self, value: Json | bytes) -> None:
        """
        Save *value* as the application's position and wait until it is stored; see `Hold.checkpoint`.

        The wait takes up to `checkpoint_interval` (1 s). To save a position for every message, use `note_checkpoint`.
        """
        await self.hold.checkpoint(value)

    def note_checkpoint(self, value: Json | bytes) -> None:
        """Save *value* soon, without waiting; see `Hold.note_checkpoint`."""
        self.hold.note_checkpoint(value)

    async def reply(self, data: object) -> None:
        """
        Send a string, bytes or JSON values over the connection on which this message arrived; see `Hold.send`.

        If the connection is lost, this method raises an exception. If the callback lets that exception escape, pydrm
        reconnects instead of retrying the callback, and a feed with a checkpoint gets the message again. A live feed
        drops the message, and delivers the rest of its queue before it reconnects.
        """
        inbox = context_of(self.hold).inbox
        # A buffered message may have outlived its connection, and a reply could mean something else on the next one.
        current: tuple[object, ...] = (None, inbox.feed)
        if inbox.buffer.waiting and self._connection not in current:
            error = Temporary("the connection on which the message arrived is closed")
            if (lost := lost_sends.get()) is not None:
                lost.append((self.token, error))
            raise error
        await self.hold.send(encode_message(data))

    def reconnect(self, why: str = "") -> None:
        """
        Close the connection on which this message arrived and open a new one. *why* is shown in the status and in logs.

        Messages that were already received are still delivered; to drop them, raise `Reconnect` in the callback
        instead. Repeated calls for the same connection have no effect.

        Raises:
            Permanent: Resources of this kind have no connection of their own.
        """
        self._own_connection().reconnect(why)

    def fail(self, error: HandlerError) -> None:
        """
        Close the connection as `reconnect` does, and treat *error* as if the `on_connect` hook had raised it.

        Use it when a message says that the credentials were revoked. Raising `Permanent` would only skip that message.

        Raises:
            Permanent: Resources of this kind have no connection of their own.
            TypeError: *error* is not an instance of `Temporary`, `Permanent`, `Reconnect` or `Elsewhere`.
        """
        if not isinstance(error, HandlerError):
            raise TypeError(f'expected an exception such as Permanent("why"), not {type(error).__name__}')
        self._own_connection().fail(error)

    async def publish(
        self,
        topic: str,
        payload: object,
        *,
        event_id: str | None = None,
        to: str | Resource | None = None,
        content_type: str | None = None,
        timeout: Timeout = 10,
    ) -> Publication:
        """
        Publish an event derived from this message, but only while the hold is valid; see `Hold.publish`.

        In contrast, `ResourceManager.publish` publishes even if another node has taken over the resource and may
        already have published the same event.

        Pass an *event_id* to publish the event only once. Without one, a callback that fails after this call publishes
        the event twice: in its first attempt, and once for all its retries, which share a generated id.
        """
        if event_id is None and (repeat := context_of(self.hold).calls.repeat) is not None:
            body, _ = encode_payload(payload, content_type)
            equal = derived_id(repeat.key.hex(), str(topic), str(getattr(to, "id", to)), body)
            repeat.published[equal] += 1
            event_id = derived_id(equal, repeat.published[equal])
        return await self.hold.publish(
            topic, payload, event_id=event_id, timeout=seconds_of(timeout), to=to, content_type=content_type
        )

    def _own_connection(self) -> MessageConnection:
        if self._connection is None:
            raise Permanent(f"a resource of kind {self.resource.kind!r} has no connection of its own")
        return self._connection


def connection_of(message: Message) -> MessageConnection | None:
    """Return the connection on which *message* arrived, if its kind has one."""
    return message._connection  # noqa: SLF001 (hidden from users)


_set_data, _set_hold, _set_connection = (vars(Message)[name].__set__ for name in ("data", "hold", "_connection"))


def new_message(data: Any, hold: Hold, connection: MessageConnection) -> Message:
    """Like `Message`, in half the time: the `__init__` of a frozen class has to bypass its own `__setattr__`."""
    message = object.__new__(Message)
    _set_data(message, data)
    _set_hold(message, hold)
    _set_connection(message, connection)
    return message
