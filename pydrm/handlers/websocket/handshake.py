"""
The HTTP of an opening handshake: `request_of` writes the request, and `AnswerReader` reads the answer. Sans I/O.

`websockets` checks the answer, but its own reader refuses some that servers send. HAProxy and others refuse with
HTTP/1.0. Some name no length of the body and leave the connection open. Others send preliminary answers such as 103
first, no reason phrase, a policy of more than 8 KiB in one header, or lines that end in LF alone, which a client may
take (RFC 9112, section 2.2).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache

from websockets.client import ClientProtocol
from websockets.datastructures import Headers
from websockets.exceptions import InvalidMessage
from websockets.headers import build_authorization_basic, build_extension, build_host
from websockets.http11 import USER_AGENT, Response

__all__ = ["HEAD_BYTES_MAX", "NO_ANSWER", "AnswerReader", "request_of"]

HEAD_BYTES_MAX = 256 * 1024
NO_ANSWER = "did not receive a valid HTTP response"

_HTTP = b"HTTP/1."
_HEAD_END = re.compile(rb"\n\r?\n")
# An upgrade needs HTTP/1.1 (RFC 6455, section 4.2.2).
_STATUS = re.compile(r"HTTP/1\.(?:1|0(?! 1)) ([1-5][0-9][0-9])[ \r\n]")
# RFC 9110, sections 5.1 and 5.5.
_HEADER = re.compile(r"\n([-!#$%&'*+.^_`|~0-9a-zA-Z]+):([\t\x20-\x7e\x80-\xff]*)(?=\r?\n)")

# Thousands of connections go to a few hosts.
_host = lru_cache(maxsize=256)(build_host)


def request_of(protocol: ClientProtocol, given: Mapping[str, str]) -> bytes:
    """Return the request of RFC 6455, section 4.1. The headers *given* are checked already, and replace the usual."""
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


class AnswerReader:
    """
    Reads the status and the headers of the final answer. The body of a refusal is not used.

    Attributes:
        rest: The bytes that are not read yet. After the answer they are the first frames.
    """

    __slots__ = ("rest",)

    def __init__(self) -> None:
        self.rest = bytearray()

    def read(self, data: bytes) -> Response | None:
        """Return the answer if *data* completes it. Raises InvalidMessage."""
        searched = max(len(self.rest) - 2, 0)
        self.rest += data
        while end := _HEAD_END.search(self.rest, searched, HEAD_BYTES_MAX):
            answer = _answer(self.rest[: end.start() + 1].decode("latin-1"))
            del self.rest[: end.end()]
            # Any number of preliminary answers may come first (RFC 9110, section 15.2).
            if answer.status_code == 101 or answer.status_code >= 200:
                return answer
            searched = 0
        if not _HTTP.startswith(self.rest[: len(_HTTP)]):
            raise InvalidMessage(NO_ANSWER)
        if len(self.rest) >= HEAD_BYTES_MAX:
            raise InvalidMessage(f"the headers of the response take more than {HEAD_BYTES_MAX // 1024} KiB")
        return None


def _answer(head: str) -> Response:
    status, lines = _STATUS.match(head), _HEADER.findall(head)
    if status is None or 1 + len(lines) != head.count("\n"):
        raise InvalidMessage(NO_ANSWER)
    headers = Headers()
    for name, value in lines:
        headers[name] = value.strip(" \t")
    return Response(int(status[1]), "", headers)
