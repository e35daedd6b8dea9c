"""
HTTP responses, their decompression, and request errors. Unlike `client`, this module does not import aiohttp.

Content encodings:

    gzip, x-gzip   multiple members form one body (RFC 1952, section 2.2)
    deflate        with the zlib header (RFC 9110, section 8.4.1.2) or, as some servers send it, without
    any other      passed through unchanged

Some servers and caches label an uncompressed body as gzip. Such a body is passed through as well.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Mapping

import attrs
from websockets.datastructures import Headers

_STATUS = re.compile(r"HTTP/1\.[01] ([2-5][0-9][0-9])\b")


@attrs.frozen
class HttpResponse:
    """
    Attributes:
        headers: By name, in any case.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes


def read_head(head: bytes) -> HttpResponse | None:
    """Return the response that begins with the lines *head*, without its body; None if they have no status."""
    first, *lines = head.decode("latin-1").splitlines() or [""]
    status = _STATUS.match(first)
    if status is None:
        return None
    fields = (line.partition(":") for line in lines)
    # Of equal names the first counts.
    headers = {name.strip().lower(): value.strip() for name, colon, value in reversed([*fields]) if colon}
    return HttpResponse(int(status[1]), Headers(headers), b"")


def all_lines(headers: Mapping[str, str], name: str) -> str:
    """Return the header *name* with all its lines, which are one list (RFC 9110, section 5.3); "" if there is none."""
    # `headers[name]` of a received response is the first line only.
    getall = getattr(headers, "getall", None)
    return ", ".join(getall(name, ())) if getall is not None else headers.get(name, "")


class RequestFailed(Exception):
    """
    There was no whole response. The message says why, without the url, which may hold a secret.

    Attributes:
        sent: Whether some of the request may have left this node.
        by_proxy: The answer of a proxy that did not connect to the server; None if there is none.
    """

    def __init__(self, message: str, *, sent: bool, by_proxy: HttpResponse | None = None) -> None:
        super().__init__(message)
        self.sent = sent
        self.by_proxy = by_proxy


class BodyTooLong(Exception):
    """The body is longer than it may be. The connection was cut."""


_GZIP_BEGINS = b"\x1f\x8b"
_GZIP, _ZLIB, _RAW = zlib.MAX_WBITS | 16, zlib.MAX_WBITS, -zlib.MAX_WBITS


class Decompressor:
    """
    Args:
        coding: The header Content-Encoding; "" if there is none.
    """

    def __init__(self, coding: str) -> None:
        self._coding = coding.strip().lower().removeprefix("x-")
        self._is_packed = self._coding in ("gzip", "deflate")
        self._begun = b""
        self._member: zlib._Decompress | None = None
        self._is_over = False

    def feed(self, chunk: bytes, bytes_max: int) -> bytes:
        """
        Return the content of *chunk*, unpacked. If that is longer than *bytes_max*, return one byte more than that.

        Raises:
            ValueError: The body is malformed.
        """
        if self._is_over:
            return b""
        if not self._is_packed:
            return chunk
        if self._member is None:
            self._begun += chunk
            if len(self._begun) < len(_GZIP_BEGINS):
                return b""
            chunk, self._begun = self._begun, b""
            self._is_packed = self._coding == "deflate" or chunk.startswith(_GZIP_BEGINS)
            if not self._is_packed:
                return chunk
            self._member = zlib.decompressobj(self._format(chunk))
        try:
            return self._unpacked(self._member, chunk, bytes_max + 1)
        except zlib.error as error:
            raise ValueError(f"the body is malformed: it is no {self._coding}: {error}") from None

    def end(self) -> bytes:
        """Return the rest of the content, after the last chunk. Raises ValueError if the body was cut short."""
        if self._is_packed and self._member is not None and not self._member.eof:
            raise ValueError(f"the body is malformed: its {self._coding} data is cut short")
        return self._begun

    def _format(self, chunk: bytes) -> int:
        if self._coding == "gzip":
            return _GZIP
        # RFC 1950, section 2.2.
        return _ZLIB if chunk[0] & 0x0F == 8 and int.from_bytes(chunk[:2], "big") % 31 == 0 else _RAW

    def _unpacked(self, member: zlib._Decompress, chunk: bytes, most: int) -> bytes:
        found = member.decompress(chunk, most)
        while member.eof and member.unused_data.startswith(_GZIP_BEGINS) and len(found) < most:
            chunk = member.unused_data
            member = self._member = zlib.decompressobj(_GZIP)
            found += member.decompress(chunk, most - len(found))
        # What follows is padding, and is not kept.
        self._is_over = member.eof and not _GZIP_BEGINS.startswith(member.unused_data[:2])
        return found
