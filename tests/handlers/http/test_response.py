"""Compressed bodies in chunks of any size."""

import gzip
import zlib

import pytest

from pydrm.handlers.http.response import Decompressor

TEXT = bytes(range(256)) * 20


def raw(data: bytes) -> bytes:
    packer = zlib.compressobj(wbits=-zlib.MAX_WBITS)
    return packer.compress(data) + packer.flush()


def unpacked(body: bytes, coding: str, size: int, bytes_max: int = 10**6) -> bytes:
    decompressor = Decompressor(coding)
    chunks = [decompressor.feed(body[at : at + size], bytes_max) for at in range(0, len(body), size)]
    return b"".join([*chunks, decompressor.end()])


@pytest.mark.parametrize("size", [1, 2, 7, 10**6])
@pytest.mark.parametrize(
    ("body", "coding"),
    [
        (gzip.compress(TEXT), "gzip"),
        (gzip.compress(TEXT[:99]) + gzip.compress(TEXT[99:]), " X-Gzip"),
        (gzip.compress(TEXT) + bytes(1000), "gzip"),
        (zlib.compress(TEXT), "deflate"),
        (raw(TEXT), "deflate"),
        (TEXT, "gzip"),
        (TEXT, ""),
        (TEXT, "br"),
    ],
)
def test_body_is_reassembled_from_any_chunks(body: bytes, coding: str, size: int) -> None:
    assert unpacked(body, coding, size) == TEXT


@pytest.mark.parametrize("body", [b"", b"x"])
def test_body_can_be_shorter_than_its_encodings_magic_bytes(body: bytes) -> None:
    assert unpacked(body, "gzip", 1) == body


@pytest.mark.parametrize("coding", ["gzip", "deflate"])
def test_truncated_body_is_never_accepted_as_complete(coding: str) -> None:
    body = gzip.compress(TEXT) if coding == "gzip" else zlib.compress(TEXT)

    for length in (3, 100, len(body) - 1):
        with pytest.raises(ValueError, match=f"{coding} data is truncated"):
            unpacked(body[:length], coding, 64)


def test_decompression_stops_one_byte_past_the_limit() -> None:
    bomb = gzip.compress(bytes(10**7))

    assert len(Decompressor("gzip").feed(bomb + bomb, 1000)) == 1001
