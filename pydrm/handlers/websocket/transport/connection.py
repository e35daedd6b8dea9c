"""
`Connection`: one websocket on an asyncio transport, which `connect` opens.

The Sans-I/O layer of `websockets` validates the handshake and handles frames, compression, pongs and close codes. This
module connects it to an asyncio transport, following the guide "Integrate the Sans-I/O layer". Frames that are simply a
message bypass it; see `splitter`.
"""

import asyncio
import ssl
import weakref
from functools import cache
from typing import Any, cast

from websockets.client import ClientProtocol
from websockets.exceptions import (
    ConnectionClosed,
    ConnectionClosedError,
    InvalidHandshake,
    InvalidMessage,
    InvalidStatus,
)
from websockets.extensions.permessage_deflate import PerMessageDeflate, enable_client_permessage_deflate
from websockets.frames import CloseCode, Frame, Opcode
from websockets.protocol import State

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import ERROR_BODY_S
from pydrm.handlers.net.abort import expect_close
from pydrm.handlers.net.connect import Target, connect_to, proxy_for
from pydrm.handlers.net.dial import guarded_look_up
from pydrm.handlers.websocket.endpoint import Endpoint
from pydrm.handlers.websocket.transport.flow_control import SMALL_SLICE_BYTES, FlowControl
from pydrm.handlers.websocket.transport.handshake import (
    INVALID_RESPONSE,
    ResponseParser,
    request_of,
    split_subprotocols,
)
from pydrm.handlers.websocket.transport.interface import WebsocketConnection
from pydrm.handlers.websocket.transport.pings import PING, Pings, pings_for
from pydrm.handlers.websocket.transport.receive_buffer import ReceiveBuffer
from pydrm.handlers.websocket.transport.splitter import FrameSplitter
from pydrm.handlers.websocket.transport.text_pongs import TextPongs
from pydrm.system.log import get_logger
from pydrm.system.undocumented import provides, require_attributes

# At level DEBUG, websockets logs each frame, which may contain secrets.
_silent = get_logger(f"{__name__}.connection")
_silent.disabled = True

# Looked up once, because they are compared for each message.
_OPEN, _TEXT = State.OPEN, Opcode.TEXT
_DATA = (Opcode.TEXT, Opcode.BINARY, Opcode.CONT)

# The first byte of a serialized pong.
_PONG = 0x80 | Opcode.PONG

# A callback of the transport uses these, where an error would look like an invalid response.
_UNDOCUMENTED = ("extensions", "key", "process_response")


async def connect(context: HoldContext, endpoint: Endpoint, tls: ssl.SSLContext | None) -> WebsocketConnection:
    """Open a connection, whose socket *context* guards. A redirect raises InvalidStatus, like any other rejection."""
    uri = endpoint.uri
    subprotocols, headers = split_subprotocols(endpoint)
    protocol = ClientProtocol(
        uri,
        subprotocols=cast("Any", subprotocols or None),
        extensions=enable_client_permessage_deflate(None) if endpoint.options.compresses else None,
        # The protocol only receives the bytes that follow the handshake response.
        state=_OPEN,
        max_size=endpoint.options.max_size,
        logger=_silent,
    )
    require_attributes(ClientProtocol, protocol, *_UNDOCUMENTED)
    if endpoint.options.compresses:
        _check_decoder()
    proxy = proxy_for(endpoint.proxy, "wss" if uri.secure else "ws", uri.host, uri.port)
    look_up = guarded_look_up(endpoint.guard)
    if proxy is not None and look_up is not None:
        # Most proxies resolve the name themselves, so connecting would not check it.
        await look_up(uri.host, uri.port)
    connection = await connect_to(
        context,
        lambda: Connection(protocol, endpoint),
        Target(uri.host, uri.port, tls),
        proxy,
        look_up=look_up,
        timeout_s=endpoint.options.open_timeout_s,
    )
    try:
        await connection.handshake(request_of(protocol, headers))
    except BaseException:
        connection.abort()
        raise
    return connection


@cache
def _check_decoder() -> None:
    # Not a connection's own extension: without context takeover, that only has a decoder within a message.
    extension = PerMessageDeflate(False, True, 15, 15)
    provides(extension, "decoder", "pydrm doesn't limit the data after the end of a compressed stream")


class Connection(FlowControl):
    """Implements `WebsocketConnection`, which documents the methods for the session."""

    def __init__(self, protocol: ClientProtocol, endpoint: Endpoint) -> None:
        super().__init__()
        if endpoint.options.compresses:
            self._slice_bytes = SMALL_SLICE_BYTES
        self.reads = False
        self.written_bytes = 0
        pairs = endpoint.options.text_pongs
        self.text_pongs = TextPongs(pairs, self._send_pong) if pairs else None
        self._splitter = FrameSplitter(endpoint.options.max_size, self.text_pongs.sizes if self.text_pongs else ())
        self._protocol = protocol
        self._endpoint = endpoint
        self._response_parser: ResponseParser | None = ResponseParser(protocol)  # until the handshake has succeeded
        self._rejection: InvalidHandshake | ssl.SSLError | None = None
        self._pings: Pings | None = None

    # --- for the session ---------------------------------------------------------------------------------------------

    @property
    def is_open(self) -> bool:
        return self._protocol.state is _OPEN and not self.is_lost

    @property
    def buffered(self) -> int:
        return len(self._queue.messages)

    def is_behind(self) -> bool:
        return self._queue.pauses.is_behind(self.transport) or self.unparsed is not None

    def limit_read_ahead(self, size: int) -> None:
        self._queue.limit(size)

    async def handshake(self, request: bytes) -> None:
        """Send *request* and wait until the server accepts the upgrade. Raises InvalidHandshake or SSLError."""
        if not self.transport.is_closing():
            self.transport.write(request)
        while self._response_parser is not None:
            if self.is_lost and self.unparsed is None:
                raise self._rejection or InvalidMessage(INVALID_RESPONSE)
            await self.next_event()

    async def recv(self) -> str | bytes:
        while not self._queue.messages:
            if self.is_lost and self.unparsed is None:
                raise self._protocol.close_exc
            self.reads = True
            try:
                await self.next_event()
            finally:
                self.reads = False
        data, is_text = self._queue.take()
        try:
            return data.decode() if is_text else bytes(data)
        except UnicodeDecodeError as error:
            self.fail(CloseCode.INVALID_DATA, f"{error.reason} at position {error.start}")
        raise await self._loss()

    async def recv_buffered(self, limit: int) -> list[str | bytes]:
        queue = self._queue
        taken: list[str | bytes] = []
        for _ in range(min(limit, len(queue.messages))):
            data, is_text = queue.messages[0]
            try:
                taken.append(data.decode() if is_text else bytes(data))
            except UnicodeDecodeError:
                break  # it stays in the queue, so that `recv` fails the connection
            queue.take()
        queue.refill()
        return taken

    async def send(self, data: str | bytes) -> None:
        if not self.is_open:
            raise await self._loss()
        if isinstance(data, str):
            self._protocol.send_text(data.encode())
        elif isinstance(data, (bytes, bytearray, memoryview)):
            self._protocol.send_binary(data)
        else:
            raise TypeError(f"a message must be str or bytes, not {type(data).__name__}")
        self._flush()
        if self.transport.is_closing():
            self.abort()
            raise await self._loss()
        while self.has_unsent:
            if self.is_lost:
                raise await self._loss()
            await self.next_event()

    async def close(self) -> None:
        if self.is_open:
            self._protocol.send_close(self._endpoint.options.close_code)
            self._flush()
        while not self.is_lost:
            await self.next_event()

    # --- for the pings -----------------------------------------------------------------------------------------------

    def ping(self) -> None:
        if self.is_open:
            self._protocol.send_ping(PING)
            self._flush()

    def fail(self, code: int, reason: str) -> None:
        if self.is_open:
            self._protocol.fail(code, reason)
            self._flush()

    # --- called by the transport -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        # `send` waits until all data is flushed. A plain transport of asyncio pauses above the mark. One with TLS
        # pauses at the mark, so with 0 also when it is empty (`_control_app_writing` in asyncio.sslproto).
        self.transport.set_write_buffer_limits(1 if self._endpoint.uri.secure else 0)
        # Without a cycle, the messages are freed as soon as the connection is.
        self._queue = ReceiveBuffer(weakref.proxy(self), self._endpoint.options.queue)

    def eof_received(self) -> None:
        # The transport closes itself now, but not before the third party has read all that is unsent.
        expect_close(self.transport)
        self.abort_later()
        if self.unparsed is None:
            self._protocol.receive_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if isinstance(exc, ssl.SSLError):
            # With TLS 1.3, a server rejects a client certificate only after the client has finished its handshake.
            self._rejection = self._rejection or exc
        if self.unparsed is None:
            self._protocol.receive_eof()
        if self._pings is not None:
            self._pings.stop()
            self._pings = None

    # --- called by `FlowControl` -------------------------------------------------------------------------------------

    def _parse(self, data: bytes, start: int, stop: int) -> int:
        if self._response_parser is not None:
            start = stop - len(self._read_response(self._response_parser, data[start:stop]))
            if start == stop:
                return stop
        queue, protocol = self._queue, self._protocol
        # Compressed frames are never plain. After a close frame or an error, splitting a flood would block the loop.
        if protocol.extensions or protocol.state is not _OPEN:
            self._parse_frames(memoryview(data)[start:stop])
        else:
            for length, payloads, size in self._splitter.split(data, start, stop):
                stop = start + length
                # The protocol rejects a message between fragments, and discards those after an error or a close frame.
                if payloads and queue.begun is None and protocol.state is _OPEN:
                    queue.extend(payloads, size)
                else:
                    self._parse_frames(memoryview(data)[start:stop])
                start = stop
        if queue.messages:
            self._wake()
        return stop

    def _write_pong(self, data: bytes) -> None:
        self.written_bytes += len(data)
        self.transport.write(data)

    def _is_overfull(self) -> bool:
        return self._queue.is_overfull

    def _caught_up(self) -> None:
        super()._caught_up()
        if self.is_lost:
            self._protocol.receive_eof()
            self._wake()

    # --- helpers -----------------------------------------------------------------------------------------------------

    def _parse_frames(self, data: memoryview) -> None:
        protocol, pongs = self._protocol, self.text_pongs
        protocol.receive_data(data)  # type: ignore[arg-type]  # it is only appended to a bytearray
        data_frames = []
        for frame in cast("list[Frame]", protocol.events_received()):
            if frame.opcode in _DATA:
                if pongs is None or not self._reply_to_ping(pongs, frame):
                    data_frames.append(frame)
                    if frame.fin or frame.opcode is not Opcode.CONT:
                        continue
            elif frame.opcode is Opcode.PONG and frame.data == PING and self._pings is not None:
                self._pings.record_pong()
            self.other_frames += 1
        if data_frames:
            self._queue.put(data_frames)
        if protocol.extensions:
            # After a final block, zlib decompresses nothing more, and keeps all further input.
            decoder = getattr(protocol.extensions[0], "decoder", None)
            if decoder is not None and len(decoder.unused_data) > SMALL_SLICE_BYTES:
                self.fail(CloseCode.PROTOCOL_ERROR, "data after the end of the compressed stream")
        self._flush()

    def _read_response(self, reader: ResponseParser, data: bytes) -> bytes:
        """Feed *data* to the handshake, and return any bytes that follow a successful response."""
        if self._rejection is not None:
            self._read_rejection(reader, data)
            return b""
        try:
            rest = reader.read(data)
        except InvalidHandshake as rejection:
            self._rejection = rejection
            self._read_rejection(reader, b"")
            return b""
        if rest is None:
            # Informational responses can be a flood too.
            self.other_frames += data.count(b"HTTP/")
            return b""
        self._response_parser = None
        self._pings = None if self.is_lost else pings_for(self, self._endpoint.options)
        self._wake()
        return rest

    def _read_rejection(self, reader: ResponseParser, data: bytes) -> None:
        """Abort the connection, unless a hook needs more of the error's body."""
        rejection, options = self._rejection, self._endpoint.options
        is_wanted = isinstance(rejection, InvalidStatus) and options.on_connect
        if not is_wanted or reader.read_body(cast("InvalidStatus", rejection).response, data):
            self.abort()
        else:
            # If the handshake timed out meanwhile, its status would be lost.
            self.abort_later(min(ERROR_BODY_S, options.open_timeout_s / 4))

    def _reply_to_ping(self, pongs: TextPongs, frame: Frame) -> bool:
        is_candidate = len(frame.data) in pongs.sizes and frame.opcode is _TEXT and frame.fin
        return is_candidate and not self.has_unsent and pongs.respond(bytes(frame.data))

    def _send_pong(self, text: bytes) -> None:
        if self.is_open:
            self._protocol.send_text(text)
            self._flush()

    def _flush(self) -> None:
        """Write pending frames. Once the connection is closing, abort it after `LEAVE_TIMEOUT_S`."""
        for data in self._protocol.data_to_send():
            # Empty data means the end of the stream. A client sends that only after the server's.
            if not data or self.transport.is_closing():
                continue
            if data[0] == _PONG:
                self.pong(data)
            else:
                self.written_bytes += len(data)
                self.transport.write(data)
        if self._protocol.state is not _OPEN:
            self.abort_later()

    async def _loss(self) -> ConnectionClosed:
        """Wait until the closing connection is closed, and return the exception with the close reason."""
        while not self.is_lost:
            await self.next_event()
        protocol = self._protocol
        if self.unparsed is not None:
            # A callback that sends cannot wait for the rest to be parsed, because that waits for the callback.
            return ConnectionClosedError(protocol.close_rcvd, protocol.close_sent, protocol.close_rcvd_then_sent)
        return protocol.close_exc
