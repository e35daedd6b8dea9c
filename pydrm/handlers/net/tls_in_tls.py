"""
`TlsInTls`: joins the two TLS layers behind an `https://` proxy, so that nothing is lost when the proxy closes.

At the end of a connection, the outer layer fills the inner one's buffer at most once, and then closes without waiting.
The inner one discards what it has read ahead during a pause. That applies to both asyncio and uvloop.
"""

import asyncio
import contextlib
from typing import Any, cast

from pydrm.system.undocumented import provides


class TlsInTls(asyncio.Protocol):
    """The protocol for the TLS transport *outer*, on which `start_tls` has returned *inner*."""

    __slots__ = ("_inner", "_protocol")

    def __init__(self, outer: asyncio.Transport, inner: asyncio.Transport) -> None:
        provides(inner, "get_read_buffer_size", "the last messages before an HTTPS proxy closes can be lost")
        self._inner = inner
        self._protocol = cast("asyncio.BufferedProtocol", outer.get_protocol())

    def data_received(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            buffer: Any = self._protocol.get_buffer(len(rest))
            size = min(len(buffer), len(rest))
            buffer[:size], rest = rest[:size], rest[size:]
            self._protocol.buffer_updated(size)

    def eof_received(self) -> None:
        self._drain()
        self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._drain()
        self._protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def _drain(self) -> None:
        """Have the inner layer pass on what it holds, although its reader has paused. That is less than 1 MiB."""
        # asyncio's transport loses its attributes once it has been closed twice.
        with contextlib.suppress(AttributeError):
            if cast("Any", self._inner).get_read_buffer_size():
                self._inner.resume_reading()
                self._protocol.buffer_updated(0)
