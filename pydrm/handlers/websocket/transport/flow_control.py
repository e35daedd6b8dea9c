"""
`FlowControl`: the asyncio protocol below the parser. It bounds the time and memory that one read can cost.

Pausing at a full queue is not enough. One read can hold 100,000 frames, or decompress to 250 MiB. Control frames and
fragments never fill the queue, and uvloop reads 32 times before it runs anything else. So a read is parsed in slices,
and its rest is held back while the queue is overfull, or until other tasks have run. Ordinary reads never wait.
"""

import asyncio
from abc import abstractmethod
from typing import cast

from pydrm.handlers.net.abort import abort
from pydrm.handlers.websocket.transport.interface import LEAVE_TIMEOUT_S

# Small slices slow large messages down, so they are only used with compression, or while a server sends a flood.
_SLICE_BYTES = 64 * 1024
SMALL_SLICE_BYTES = 4 * 1024

# This many frames that are not messages make one read a flood.
_FLOOD_FRAMES = 500
# A flood is over after this long without such a read. Its first slice is large, so it must not begin anew too often.
_FLOOD_S = 5.0

# Some servers expect a pong for each ping, also during a long send. Only a flood exceeds this number.
PONGS_MAX = 100


class FlowControl(asyncio.Protocol):
    """
    A subclass parses the data. Each transport event wakes all waiting tasks, which then recheck their condition.

    Attributes:
        other_frames: The subclass adds each frame that neither begins nor ends a message for the queue. Some servers
            end every message with an empty frame, which is no flood.
        unparsed: The rest of a read while it is held back, which may be empty. It can outlast the connection.
    """

    transport: asyncio.Transport
    # During a flood: when it is over, and the size of slices before it.
    _flood_ends_at: float | None = None
    _usual_slice_bytes: int

    def __init__(self) -> None:
        self.has_unsent = False
        self.is_lost = False
        self.other_frames = 0
        self.unparsed: bytes | None = None
        self._loop = asyncio.get_running_loop()
        self._slice_bytes = _SLICE_BYTES
        self._is_full = False
        self._next_parse: asyncio.Handle | None = None
        self._close_timer: asyncio.TimerHandle | None = None
        self._pongs = 0
        self._latest_pong: bytes | None = None
        self._waiters: list[asyncio.Future[None]] = []

    def pause_reading(self) -> None:
        """Record that the queue is full."""
        self._is_full = True
        if not self.transport.is_closing():
            self.transport.pause_reading()

    def resume_reading(self) -> None:
        """Record that the queue has room again."""
        self._is_full = False
        if self.unparsed is not None:
            self._next_parse = self._next_parse or self._loop.call_soon(self._parse_rest)
        elif not self.transport.is_closing():
            self.transport.resume_reading()

    def pong(self, data: bytes) -> None:
        """Answer a ping. Once `PONGS_MAX` replies may be unsent, keep only the latest (RFC 6455, section 5.5.3)."""
        if not self._pongs:
            self._loop.call_soon(self._release_pong)
        self._pongs += 1
        if self._pongs > PONGS_MAX:
            self._latest_pong = data
        elif not self.transport.is_closing():
            self._write_pong(data)

    def abort(self) -> None:
        if not self.is_lost:
            abort(self.transport)

    def abort_later(self, delay_s: float = LEAVE_TIMEOUT_S) -> None:
        """Limit how long the server may take to close the connection. The first call counts."""
        if self._close_timer is None and not self.is_lost:
            self._close_timer = self._loop.call_later(delay_s, self.abort)

    def next_event(self) -> asyncio.Future[None]:
        waiter = self._loop.create_future()
        self._waiters.append(waiter)
        return waiter

    # --- called by the transport -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        if self.unparsed is not None:
            self.unparsed += data
        elif len(data) < SMALL_SLICE_BYTES:
            self._parse(data, 0, len(data))
        else:
            self.unparsed = self._parse_slices(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True
        if self._close_timer is not None:
            self._close_timer.cancel()
        self._wake()

    def pause_writing(self) -> None:
        self.has_unsent = True

    def resume_writing(self) -> None:
        self.has_unsent = False
        self._wake()
        if self._pongs:
            self._release_pong()

    # --- for the subclass --------------------------------------------------------------------------------------------

    @abstractmethod
    def _parse(self, data: bytes, start: int, stop: int) -> int:
        """Parse *data* from *start* to *stop*, or to the end of a frame that spans it. Return where that has ended."""

    @abstractmethod
    def _write_pong(self, data: bytes) -> None:
        """Send what was passed to `pong`."""

    @abstractmethod
    def _is_overfull(self) -> bool:
        """Return whether parsing must wait for `resume_reading`. Only called while the queue is full."""

    def _caught_up(self) -> None:
        """Continue after all that was held back has been parsed."""
        if not self._is_full:
            self.resume_reading()

    def _wake(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _parse_slices(self, data: bytes) -> bytes | None:
        """Return the rest of *data* if parsing has to wait."""
        self.other_frames = start = 0
        while start < len(data):
            if self._is_full and self._is_overfull():
                return data[start:]
            start = self._parse(data, start, min(start + self._slice_bytes, len(data)))
            if self.other_frames >= _FLOOD_FRAMES:
                if self._flood_ends_at is None:
                    self._usual_slice_bytes, self._slice_bytes = self._slice_bytes, SMALL_SLICE_BYTES
                self._flood_ends_at = self._loop.time() + _FLOOD_S
                self._next_parse = self._loop.call_soon(self._parse_rest)
                if not self.transport.is_closing():
                    self.transport.pause_reading()
                return data[start:]
        if self._flood_ends_at is not None and self._loop.time() >= self._flood_ends_at:
            self._flood_ends_at, self._slice_bytes = None, self._usual_slice_bytes
        return None

    def _parse_rest(self) -> None:
        data, self.unparsed, self._next_parse = self.unparsed, None, None
        if data:
            self.unparsed = self._parse_slices(data)
        if self.unparsed is None:
            self._caught_up()

    def _release_pong(self) -> None:
        if not self.has_unsent:
            latest, self._latest_pong, self._pongs = self._latest_pong, None, 0
            if latest is not None:
                self.pong(latest)
