"""
`Portability`: whether another holder could call the messages of a `RetryBuffer`. It could not if

    the feed may resume              because the server would send the messages again, behind their copies
    a connection has `state`         because a callback would store wrong values with an empty one
    a message is an SDK's object     because nothing is pickled
"""

from collections import Counter

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.message import MessageConnection, connection_of
from pydrm.agent.handles.work.feed import Feed
from pydrm.agent.handles.work.replay import Replay
from pydrm.agent.message_handover.packing import is_plain
from pydrm.handlers.delivery.invocation import Invocation
from pydrm.handlers.delivery.positions import is_position

# The built-in kinds whose `rebuilder` decodes what another holder has received.
_REBUILT_KINDS = ("websocket", "http_stream", "redis_pubsub")


class Portability:
    """Tell it of each call that enters or leaves the buffer, so that `covers_all` needn't look at every message."""

    def __init__(self, context: HoldContext) -> None:
        self._context = context
        self._is_live = True
        self._connections: Counter[MessageConnection] = Counter()
        # The `id` of each call whose data cannot be packed.
        self._unpackable: set[int] = set()

    @property
    def covers_all(self) -> bool:
        has_state = any(connection.state for connection in self._connections)
        return self._is_live and not (has_state or self._unpackable or self._has_position)

    def covers(self, call: Invocation) -> bool:
        """Like `covers_all` for one message, whose data a failed call may have changed since."""
        connection = connection_of(call.message)
        has_state = connection is not None and bool(connection.state)
        return self._is_live and not has_state and self._is_packable(call)

    def added_by(self, feed: Feed) -> None:
        """Record that messages come from *feed*."""
        if feed.replay is not Replay.LIVE:
            self._is_live = False

    def add(self, call: Invocation) -> None:
        if (connection := connection_of(call.message)) is not None:
            self._connections[connection] += 1
        if not self._is_packable(call):
            self._unpackable.add(id(call))

    def remove(self, call: Invocation) -> None:
        self._unpackable.discard(id(call))
        if (connection := connection_of(call.message)) is not None:
            self._connections[connection] -= 1
            if not self._connections[connection]:
                del self._connections[connection]

    @property
    def _has_position(self) -> bool:
        """Whether the next holder would resume. A buffered message may have given the feed its first position."""
        position = self._context.position
        return is_position(position.peek()) and position.is_sent is not False

    def _is_packable(self, call: Invocation) -> bool:
        if call.decode is None:
            return is_plain(call.message.data)
        return self._context.resource.kind in _REBUILT_KINDS
