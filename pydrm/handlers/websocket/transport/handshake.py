"""
The HTTP part of the opening handshake: `request_of` builds the request, `ResponseParser` parses the response. Sans I/O.

The parser in `websockets` rejects responses that some servers send. HAProxy and others send errors as HTTP/1.0. Some
omit the body length and leave the connection open. Others send informational responses such as 103 first, no reason
phrase, a policy header over 8 KiB, or bare LF line endings, which clients may accept (RFC 9112, section 2.2).
"""

import re
from collections.abc import Mapping
from functools import lru_cache

from websockets.client import ClientProtocol
from websockets.datastructures import Headers
from websockets.exceptions import InvalidMessage
from websockets.headers import build_authorization_basic, build_extension, build_host
from websockets.http11 import USER_AGENT, Response
from websockets.utils import accept_key

from pydrm.agent.handles.outcomes.failure import ERROR_BODY_BYTES_MAX
from pydrm.handlers.http.response import HEAD_END, header_fields
from pydrm.handlers.websocket.endpoint import Endpoint

HEAD_BYTES_MAX = 256 * 1024
INVALID_RESPONSE = "did not receive a valid HTTP response"

_SUBPROTOCOL_HEADER = "sec-websocket-protocol"
_OF_UPGRADES = ("connection", "upgrade", "sec-websocket-")
_HTTP = b"HTTP/1."
# An upgrade needs HTTP/1.1 (RFC 6455, section 4.2.2).
_STATUS = re.compile(rb"HTTP/1\.(?:1|0(?! 1)) ([1-5][0-9][0-9])[ \r\n]")
_CHUNK = re.compile(rb"(?:\r?\n)?([0-9a-fA-F]{1,15})[^\n]*\n")

# Thousands of connections go to a few hosts.
_host = lru_cache(maxsize=256)(build_host)


def split_subprotocols(endpoint: Endpoint) -> tuple[list[str], dict[str, str]]:
    """
    Return the unique subprotocols to offer, and the remaining headers of the definition.

    Subprotocols may also be given in a header. The server may choose those too, so they are offered after the ones in
    the `subprotocols` field (RFC 6455, section 11.3.4, treats repeated headers as one list).
    """
    offered, headers = dict.fromkeys(endpoint.options.subprotocols), {}
    for name, value in endpoint.headers.items():
        if name.lower() == _SUBPROTOCOL_HEADER:
            offered |= dict.fromkeys(filter(None, map(str.strip, value.split(","))))
        else:
            headers[name] = value
    return [*offered], headers


def request_of(protocol: ClientProtocol, given: Mapping[str, str]) -> bytes:
    """Build the request (RFC 6455, section 4.1). The already validated headers *given* override the defaults."""
    uri = protocol.uri
    headers = {"Host": _host(uri.host, uri.port, uri.secure)}
    if uri.user_info:
        headers["Authorization"] = build_authorization_basic(*uri.user_info)
    headers |= {
        "Upgrade": "websocket",
        "Connection": "Upgrade",
        "Sec-WebSocket-Key": protocol.key,
        "Sec-WebSocket-Version": "13",
    }
    if protocol.available_extensions:
        offered = [(offer.name, offer.get_request_params()) for offer in protocol.available_extensions]
        headers["Sec-WebSocket-Extensions"] = build_extension(offered)
    if protocol.available_subprotocols:
        headers["Sec-WebSocket-Protocol"] = ", ".join(protocol.available_subprotocols)
    headers["User-Agent"] = USER_AGENT
    if given:
        replaced = {name.lower() for name in given}
        headers = {name: value for name, value in headers.items() if name.lower() not in replaced} | dict(given)
    lines = "\r\n".join(map(": ".join, headers.items()))
    return f"GET {uri.resource_name} HTTP/1.1\r\n{lines}\r\n\r\n".encode("latin-1")


def set_error_body(response: Response, received: bytes) -> bool:
    """Set the body of a rejection from the bytes *received* after its headers. Return whether that is enough."""
    lengths = [int(text) for text in response.headers.get_all("Content-Length") if re.fullmatch("[0-9]{1,18}", text)]
    if "chunked" in "".join(response.headers.get_all("Transfer-Encoding")).lower():
        chunks, start, is_complete = [], 0, False
        while not is_complete and (line := _CHUNK.match(received, start)):
            start = line.end() + int(line[1], 16)
            chunks.append(received[line.end() : start])
            is_complete = start == line.end()
        body = b"".join(chunks)
    else:
        body, is_complete = (received[: lengths[0]], len(received) >= lengths[0]) if lengths else (received, False)
    response.body = body[:ERROR_BODY_BYTES_MAX]
    return is_complete or len(body) >= ERROR_BODY_BYTES_MAX or len(received) >= 4 * ERROR_BODY_BYTES_MAX


class ResponseParser:
    """Parses the status and headers of the handshake response."""

    __slots__ = ("_protocol", "_unread")

    def __init__(self, protocol: ClientProtocol) -> None:
        self._protocol = protocol
        self._unread = bytearray()

    def read(self, data: bytes) -> bytes | None:
        """
        Consume *data*. Return the bytes after a successful response, or None if the response is incomplete.

        Raises:
            InvalidHandshake: The server rejected the upgrade, or the response is malformed.
        """
        unread = self._unread
        searched = max(len(unread) - 2, 0)
        unread += data
        while end := HEAD_END.search(unread, searched, HEAD_BYTES_MAX):
            head = bytes(unread[: end.start() + 1])
            del unread[: end.end()]
            status, headers = _STATUS.match(head), header_fields(head)
            # A rejection keeps its status even if a header line is malformed.
            if status is None or (status[1] == b"101" and 1 + len(headers) != head.count(b"\n")):
                raise InvalidMessage(INVALID_RESPONSE)
            # Any number of informational responses may come first (RFC 9110, section 15.2).
            if (code := int(status[1])) == 101 or code >= 200:
                self._check(code, headers)
                return bytes(unread)
            searched = 0
        if not _HTTP.startswith(unread[: len(_HTTP)]):
            raise InvalidMessage(INVALID_RESPONSE)
        if len(unread) >= HEAD_BYTES_MAX:
            raise InvalidMessage(f"the headers of the response take more than {HEAD_BYTES_MAX // 1024} KiB")
        return None

    def read_body(self, rejection: Response, data: bytes) -> bool:
        """After `read` has raised InvalidStatus, consume more *data*. See `set_error_body`."""
        self._unread += data
        return set_error_body(rejection, bytes(self._unread[: 4 * ERROR_BODY_BYTES_MAX]))

    def _check(self, status: int, headers: list[tuple[str, str]]) -> None:
        """Validate the response and negotiate extensions. Skipped for a plain 101."""
        own = sorted([(low, value) for name, value in headers if (low := name.lower()).startswith(_OF_UPGRADES)])
        accept = ("sec-websocket-accept", accept_key(self._protocol.key))
        if status != 101 or own != [("connection", "Upgrade"), accept, ("upgrade", "websocket")]:
            self._protocol.process_response(Response(status, "", Headers(headers)))
