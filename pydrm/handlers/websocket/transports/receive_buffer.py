"""
How much of a burst is read while the callback is slow.

The pings of a third party wait behind the messages that it has sent. One that gets no pong closes the connection, sends
the burst again on the next one, and so on. So a connection is read on, although more messages wait than the field
`queue` says, until they take `AHEAD_BYTES_MAX`.
"""

from __future__ import annotations

import asyncio
from collections import deque

from websockets.frames import Frame, Opcode

AHEAD_BYTES_MAX = 1024 * 1024

# What Python needs for a frame beside its data.
FRAME_BYTES = 200


class ReceiveBuffer:
    """
    Puts the frames of `websockets` together, and queues the messages. Stops reading while the queue is full.

    Attributes:
        messages: Each whole message as one frame, the oldest first.
    """

    __slots__ = ("_begun", "_bytes", "_paused", "_size", "_transport", "messages")

    def __init__(self, transport: asyncio.Transport, size: int) -> None:
        self.messages: deque[Frame] = deque()
        self._transport = transport
        self._size = size
        self._bytes = 0
        self._paused = False
        self._begun: tuple[Opcode, bytearray] | None = None

    def put(self, frame: Frame) -> None:
        """Add a frame of data. `websockets` has checked the order of the fragments and their total size."""
        if self._begun is not None or not frame.fin:
            opcode, data = self._begun = self._begun or (frame.opcode, bytearray())
            data += frame.data
            if not frame.fin:
                return
            frame, self._begun = Frame(opcode, data), None
        self.messages.append(frame)
        self._bytes += len(frame.data) + FRAME_BYTES
        if self._bytes > AHEAD_BYTES_MAX and len(self.messages) > self._size and not self._paused:
            self._paused = True
            self._transport.pause_reading()

    def take(self) -> Frame:
        """Remove the oldest message and return it."""
        frame = self.messages.popleft()
        self._bytes -= len(frame.data) + FRAME_BYTES
        if self._paused and len(self.messages) <= self._size // 4:
            self._paused = False
            if not self._transport.is_closing():
                self._transport.resume_reading()
        return frame
