"""
`RpcMessage`: a question or an answer from one node to another. It is cut into pieces, and put together again.

    Rule 1.  A piece is small, so that Raft's messages never wait long behind one.
    Rule 2.  The pieces of a letter come in order over one link, or the letter is dropped.
    Rule 3.  The size of incomplete letters is limited for each link. They are dropped when the link ends.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from pydrm.engine.links.frames import RpcChunk

LETTER_BYTES_MAX = 1024 * 1024 + 4096  # a payload of 1 MiB, and fields about it
PIECE_BYTES_MAX = 64 * 1024
_NAME_BYTES_MAX = 64
_PARTIAL_BYTES_MAX = 8 * LETTER_BYTES_MAX


class RpcMessage(msgspec.Struct, frozen=True):
    """
    Attributes:
        origin, to: The names of the sending and the receiving node.
        number: Names the question. The asking node has chosen it.
        problem: Why there is no answer, in words: the question was not delivered.
    """

    origin: str
    to: str
    number: int
    answers: bool
    payload: bytes = b""
    problem: str = ""


def pieces(letter: RpcMessage) -> Iterator[RpcChunk]:
    """Cut *letter* into frames."""
    size = len(letter.payload)
    for offset in range(0, size or 1, PIECE_BYTES_MAX):
        data = letter.payload[offset : offset + PIECE_BYTES_MAX]
        yield RpcChunk(letter.origin, letter.to, letter.number, letter.answers, size, offset, data, letter.problem)


def check_piece(piece: RpcChunk) -> None:
    """Raises ValueError for a piece that no node sends."""
    if not 0 <= piece.size <= LETTER_BYTES_MAX:
        raise ValueError(f"a letter of {piece.size} bytes")
    if len(piece.data) > PIECE_BYTES_MAX or piece.offset < 0 or piece.offset + len(piece.data) > piece.size:
        raise ValueError(f"{len(piece.data)} bytes at {piece.offset} of a letter of {piece.size}")
    if not piece.data and piece.size:
        raise ValueError("a piece of a letter with nothing in it")
    if not all(0 < len(name.encode()) <= _NAME_BYTES_MAX for name in (piece.origin, piece.to)):
        raise ValueError("a letter without a sender or a receiver")
    if len(piece.problem) > 200:
        raise ValueError("a long problem")


class _Partial(msgspec.Struct):
    link: str
    size: int
    data: bytearray


class Assembly:
    """Incomplete letters."""

    def __init__(self) -> None:
        self._partial: dict[tuple[str, bool, int], _Partial] = {}

    def add(self, link: str, piece: RpcChunk) -> RpcMessage | None:
        """
        Return the letter that *piece* completes; None if it completes none. The piece came from the peer *link*.

        Raises:
            OverflowError: There is no room for the letter that begins with this piece. Its other pieces will be
                dropped.
        """
        if piece.offset == 0 and len(piece.data) == piece.size:
            return _letter(piece, piece.data)
        key = (piece.origin, piece.answers, piece.number)
        if piece.offset == 0:
            taken = sum(partial.size for partial in self._partial.values() if partial.link == link)
            if taken + piece.size > _PARTIAL_BYTES_MAX:
                raise OverflowError
            self._partial[key] = _Partial(link, piece.size, bytearray(piece.data))
            return None
        partial = self._partial.get(key)
        if partial is None:
            return None
        if (partial.link, partial.size, len(partial.data)) != (link, piece.size, piece.offset):
            del self._partial[key]
            return None
        partial.data += piece.data
        if len(partial.data) < partial.size:
            return None
        del self._partial[key]
        return _letter(piece, bytes(partial.data))

    def unlinked(self, link: str) -> None:
        """Drop the incomplete letters from the peer *link*."""
        for key in [key for key, partial in self._partial.items() if partial.link == link]:
            del self._partial[key]


def _letter(piece: RpcChunk, payload: bytes) -> RpcMessage:
    return RpcMessage(piece.origin, piece.to, piece.number, piece.answers, payload, piece.problem)
