"""
`Decompressor`: unpacks the body of an HTTP response while it is read. Pure.

    gzip, x-gzip   several members are one body (RFC 1952, section 2.2)
    deflate        with the header that RFC 9110, section 8.4.1.2, has, and without it, as some servers send it
    any other      stays as it is

Some servers and caches name gzip over a body that is not packed. Such a body is taken as it is.
"""

from __future__ import annotations

import zlib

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
