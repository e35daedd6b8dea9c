"""
`ReceiveBuffer`: the messages that a connection has parsed, and that its session has not taken yet.

A server's pings queue up behind its messages. If it gets no pong during a burst, it closes the connection, repeats the
burst on the next one, and so on. So a connection reads ahead beyond the `queue` limit, up to `AHEAD_BYTES_MAX`.
"""

from collections import deque
from typing import Protocol

from websockets.frames import Frame, Opcode

from pydrm.handlers.net.read_pauses import ReadPauses

# Looked up once, because it is compared for each message.
_TEXT = Opcode.TEXT

AHEAD_BYTES_MAX = 1024 * 1024

# The approximate memory overhead of a frame in Python.
FRAME_BYTES = 200

# The read that fills the queue is still parsed up to this size, to answer its pings and count its messages.
_PARSED_BYTES_MAX = 8 * AHEAD_BYTES_MAX


# The bytes of a message, and whether they are text. That is decoded later, because it may then take four times as much.
Payload = tuple[bytes | bytearray, bool]


class Pausable(Protocol):
    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class ReceiveBuffer:
    """
    Reassembles `websockets` frames into messages and queues them. Pauses reading while the queue is full.

    Attributes:
        messages: Complete messages, oldest first.
        begun: The fragments so far of a message that is not complete, or None.
    """

    __slots__ = ("_bytes", "_paused", "_size", "_transport", "begun", "messages", "pauses")

    def __init__(self, transport: Pausable, size: int) -> None:
        self.messages: deque[Payload] = deque()
        self.pauses = ReadPauses()
        self._transport = transport
        self._size = size
        self._bytes = 0
        self._paused = False
        self.begun: tuple[bytearray, bool] | None = None

    @property
    def is_overfull(self) -> bool:
        return self._bytes > _PARSED_BYTES_MAX

    def put(self, frames: list[Frame]) -> None:
        """Add frames of data. `websockets` has checked the order of the fragments and their total size."""
        messages, size = [], 0
        for frame in frames:
            message: Payload = (frame.data, frame.opcode is _TEXT)  # type: ignore[assignment]  # it is never a view
            if self.begun is not None or not frame.fin:
                message = self.begun = self.begun or (bytearray(), message[1])
                message[0].extend(frame.data)
                if not frame.fin:
                    continue
                self.begun = None
            messages.append(message)
            size += len(message[0])
        self.extend(messages, size)

    def extend(self, messages: list[Payload], size: int) -> None:
        """Add complete *messages*, which have *size* bytes in all."""
        self.messages += messages
        self._bytes += size + len(messages) * FRAME_BYTES
        if self._bytes > AHEAD_BYTES_MAX and len(self.messages) > self._size:
            self._pause()

    def limit(self, size: int) -> None:
        """Pause reading as if the queue were full, if it has more than *size* bytes."""
        if self._bytes > size:
            self._pause()

    def take(self) -> Payload:
        """Remove the oldest message and return it."""
        message = self.messages.popleft()
        self._bytes -= len(message[0]) + FRAME_BYTES
        if self._paused and len(self.messages) <= self._size // 4:
            self._resume()
        return message

    def refill(self) -> None:
        """Resume reading if a batch has made room, so that the next one is parsed while its callback waits."""
        has_room = self._bytes <= AHEAD_BYTES_MAX or len(self.messages) <= self._size
        if self._paused and has_room:
            self._resume()

    def _pause(self) -> None:
        if not self._paused:
            self._paused = True
            self.pauses.record_pause()
            self._transport.pause_reading()

    def _resume(self) -> None:
        self._paused = False
        self.pauses.record_resume()
        self._transport.resume_reading()
