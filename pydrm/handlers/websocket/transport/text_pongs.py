"""`TextPongs`: the replies to a server's keepalive messages. `pings` describes the other keepalives."""

from collections.abc import Callable

_HELD_MAX = 16


class TextPongs:
    """
    Answers the server's text pings as they arrive, so that the replies do not wait for a backlog of messages.

    Replies are held until `release`, because a server may require the `subscribe` messages to come first.

    Attributes:
        sizes: The sizes of the pings in bytes, to rule out most messages without copying them.
    """

    __slots__ = ("_held", "_replies", "_send", "sizes")

    def __init__(self, pairs: tuple[tuple[str, str], ...], send: Callable[[bytes], None]) -> None:
        self._replies = {ping.encode(): pong.encode() for ping, pong in pairs}
        self._send = send
        self._held: list[bytes] | None = []
        self.sizes = frozenset(map(len, self._replies))

    def respond(self, text: bytes) -> bool:
        """Reply if the message *text* is a ping, and return whether it was handled."""
        pong = self._replies.get(text)
        if not pong:
            return pong is not None
        if self._held is None:
            self._send(pong)
        elif len(self._held) < _HELD_MAX:
            self._held.append(pong)
        else:
            return False
        return True

    def release(self) -> None:
        """Send the held replies, and later ones at once. Idempotent."""
        held, self._held = self._held, None
        for pong in held or ():
            self._send(pong)
