"""
`StreamEvent`: the message passed to the callback of an http_stream resource.
"""

from typing import Any

import attrs

from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.interface.message import Message, MessageConnection


@attrs.frozen
class StreamEvent(Message):
    """
    A server-sent event, or a line of an NDJSON stream.

    Attributes:
        data: The event's data or the line, decoded according to the `decode` field.
        event: The event type; "message" if the server sent none, and for NDJSON.
        id: The last event ID: this event's, or else the latest one before it. "" if there is none, and for NDJSON.
    """

    event: str
    id: str


_set_data, _set_hold, _set_connection, _set_event, _set_id = (
    getattr(StreamEvent, name).__set__ for name in ("data", "hold", "_connection", "event", "id")
)


def new_event(data: Any, hold: Hold, connection: MessageConnection, event: str, id: str) -> StreamEvent:
    """Like `StreamEvent`, in half the time; see `new_message`."""
    message = object.__new__(StreamEvent)
    _set_data(message, data)
    _set_hold(message, hold)
    _set_connection(message, connection)
    _set_event(message, event)
    _set_id(message, id)
    return message
