"""
`StreamEvent`: the message passed to the callback of an http_stream resource.
"""

from __future__ import annotations

import attrs

from pydrm.agent.handles.message import Message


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
