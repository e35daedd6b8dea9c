"""
`HttpProtocol`: the asyncio protocol of a connection of `HttpClient`. It corrects what aiohttp buffers and discards.

    Rule 1.  A response that nobody has requested ends the connection. aiohttp would queue any number of them.
    Rule 2.  So do endless headers, trailers and informational responses. aiohttp doesn't limit their total.
    Rule 3.  A body's reader gets all that was received before the connection ended. aiohttp pauses its parser
             together with the transport, and would discard the unparsed bytes.
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import HttpProcessingError, RawResponseMessage

from pydrm.handlers.http.response import HEAD_END, without_controls
from pydrm.handlers.net.abort import abort, expect_close, stop_sending
from pydrm.handlers.net.read_pauses import ReadPauses
from pydrm.system.undocumented import provides, require_attributes, require_methods

require_methods(ResponseHandler, "close", "exception", "feed_data", "pause_reading", "resume_reading")
require_attributes(RawResponseMessage, RawResponseMessage, "code")
require_attributes(ResponseHandler, ResponseHandler, "should_close")
provides(ResponseHandler, "abort", "closing a connection may take longer")

# A longer line or header makes a response malformed. aiohttp's own limit, 8,190 bytes, is below what some servers send.
HEADER_BYTES_MAX = 64 * 1024

# How much may arrive in a row without any content. aiohttp allows a status line and 128 headers.
METADATA_BYTES_MAX = 130 * HEADER_BYTES_MAX
# However short it is, a parsed line takes some 200 bytes. This many allow a 102 (Processing) each second for hours.
METADATA_LINES_MAX = 30_000


class HttpProtocol(ResponseHandler):
    """Also records the response head, and removes the control characters in it that aiohttp would reject."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        require_attributes(ResponseHandler, self, "_payload", "_reading_paused", "transport")
        self.pauses = ReadPauses()
        self._head: bytearray | None = None
        # Whether the last request has got its final response.
        self._is_answered = False
        self._unpacks = False
        self._metadata_bytes = 0
        self._metadata_lines = 0
        # Set while aiohttp has not been told that the connection has ended.
        self._report_loss: Callable[[], None] | None = None

    def expect_response(self, head: bytearray, *, is_reused: bool, unpacks: bool) -> None:
        """
        Prepare for the response to a request that is about to be written.

        Args:
            head: Collects incoming bytes up to the end of the headers.
            unpacks: Whether aiohttp decompresses the response.
        """
        self._head = head
        self._unpacks = unpacks
        if is_reused:  # on a new connection, the server may have responded already
            self._is_answered = False
            self._metadata_bytes = self._metadata_lines = 0

    def data_received(self, data: bytes) -> None:
        if self._head is not None:
            data = self._record_head(self._head, data)
        # Until the final response, `_payload` is an earlier one's.
        content_bytes = getattr(self._payload, "total_bytes", 0) if self._is_answered else 0
        super().data_received(data)
        if self._is_answered and getattr(self._payload, "total_bytes", 0) != content_bytes:
            self._metadata_bytes = self._metadata_lines = 0
        elif data:
            self._count_metadata(data)
        # aiohttp's C parser doesn't report a malformed chunk to the reader of the body, which would keep waiting.
        if (error := self.exception()) is not None and isinstance(error, HttpProcessingError):
            body = self._payload
            if body is None or body.is_eof() or body.exception() is not None:
                return
            if provides(body, "set_exception", "a malformed body may only end with a timeout"):
                body.set_exception(aiohttp.ClientPayloadError("the body is malformed"), error)

    def feed_data(self, data: tuple[RawResponseMessage, aiohttp.StreamReader], size: int = 0) -> None:
        if self._is_answered:
            self._disconnect()
            return
        self._is_answered = data[0].code == 101 or not 100 <= data[0].code < 200  # as aiohttp decides
        super().feed_data(data, size)

    def pause_reading(self) -> None:
        self.pauses.record_pause()
        if self._unpacks:
            super().pause_reading()  # only pausing the parser limits what aiohttp decompresses
        elif self.transport is not None and not self._reading_paused:
            self._reading_paused = True
            with contextlib.suppress(AttributeError, RuntimeError):
                self.transport.pause_reading()

    def resume_reading(self, *args: bool, **kwargs: bool) -> None:
        # First, because aiohttp may parse what it has kept back, and pause again. Its arguments vary by version.
        self.pauses.record_resume()
        # aiohttp calls this for each chunk that is read, and would run its parser again, which has kept nothing back.
        if not self._reading_paused and not self._unpacks:
            return
        super().resume_reading(*args, **kwargs)
        if self._report_loss is not None:
            self._retry_loss()

    def eof_received(self) -> None:
        expect_close(self.transport)
        super().eof_received()

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._unpacks and self._is_answered and self.transport is not None and self.exception() is None:
            if not self._reading_paused:
                self.data_received(b"")  # the parser can pause late, after the transport has resumed
            if self._reading_paused:
                self._prevent_reuse()
                self._report_loss = partial(self.connection_lost, exc)
                return
        super().connection_lost(exc)

    def close(self) -> None:
        # A request that timed out or was cancelled must not arrive later, after those of the next holder.
        if self.transport is not None:
            stop_sending(self.transport)
        super().close()
        self._retry_loss()

    def abort(self) -> None:
        super().abort()
        self._retry_loss()

    def _record_head(self, received: bytearray, data: bytes) -> bytes:
        """Append *data* to *received*, and return it without control characters in the head."""
        before = len(received)
        received += data[:HEADER_BYTES_MAX]
        end = HEAD_END.search(received, max(before - 2, 0))
        if end is not None or len(received) >= HEADER_BYTES_MAX:
            self._head = None
        head = data[: (end.end() if end else len(received)) - before]
        clean = without_controls(head)
        return data if clean == head else clean + data[len(head) :]

    def _count_metadata(self, data: bytes) -> None:
        """Fail the response if too much has arrived that adds nothing to its body (rule 2)."""
        has_body = self._is_answered and self._payload is not None and not self._payload.at_eof()
        if has_body and not provides(self._payload, "total_bytes", "pydrm doesn't limit the trailers of a response"):
            return  # *data* may be content
        self._metadata_bytes += len(data)
        self._metadata_lines += data.count(b"\n")
        if self._metadata_bytes > METADATA_BYTES_MAX or self._metadata_lines > METADATA_LINES_MAX:
            otherwise = "endless headers are reported as a lost connection"
            if self.exception() is None and provides(ResponseHandler, "set_exception", otherwise):
                self.set_exception(HttpProcessingError(message="too many headers"))
            self._disconnect()

    def _prevent_reuse(self) -> None:
        if provides(ResponseHandler, "force_close", "a request may be tried on a closed connection"):
            self.force_close()

    def _disconnect(self) -> None:
        self._prevent_reuse()
        if self.transport is not None and not self.transport.is_closing():
            abort(self.transport)

    def _retry_loss(self) -> None:
        """Repeat a postponed `connection_lost` (rule 3), but not at once, because the parser may be the caller."""
        if self._report_loss is not None:
            asyncio.get_running_loop().call_soon(self._report_loss)
            self._report_loss = None
