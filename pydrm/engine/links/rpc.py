"""
`Rpc`: asks other nodes questions and receives their answers, beside the log, on the links that exist anyway.

A question goes to a linked node directly, and to another through the leader or any other peer, which passes question
and answer on. Two workers are never linked, and two voters may be cut off from each other for a moment.

Nothing is stored or repeated. Without an answer it is unknown whether the question arrived, unless the error is
`unsent`. Raft has priority: a piece is given to a link only while little waits there.

`RpcMessage`: a question or an answer from one node to another. It is cut into pieces, and put together again.

    Rule 1.  A piece is small, so that Raft's messages never wait long behind one.
    Rule 2.  The pieces of a letter come in order over one link, or the letter is dropped.
    Rule 3.  The size of incomplete letters is limited for each link. They are dropped when the link ends.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterator
from hashlib import blake2b
from typing import Protocol

import msgspec

from pydrm.engine.links.frames import Frame, RpcChunk
from pydrm.errors import Unavailable
from pydrm.system.clock import Clock

LETTER_BYTES_MAX = 1024 * 1024 + 4096  # a payload of 1 MiB, and fields about it
PIECE_BYTES_MAX = 64 * 1024
_NAME_BYTES_MAX = 64
_PARTIAL_BYTES_MAX = 8 * LETTER_BYTES_MAX


_ROOM_BYTES = 128 * 1024
_PAUSE_S = 0.002
_QUEUE_BYTES_MAX = 8 * LETTER_BYTES_MAX
_UNANSWERED_MAX = 256
_UNANSWERED_BYTES_MAX = 16 * LETTER_BYTES_MAX
_LOOK_S = 0.5

Resolve = Callable[[bytes | BaseException], None]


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


class Network(Protocol):
    """Sends frames; `Transport` is one."""

    def send(self, peer: str, frame: Frame) -> None: ...

    def backlog(self, peer: str) -> int:
        """How many bytes wait to be written to *peer*."""


class RpcRequest(msgspec.Struct, frozen=True):
    """
    A question of another node, to be answered once with `Rpc.answer`.

    Attributes:
        via: The peer that it came from. The answer goes there.
    """

    origin: str
    number: int
    via: str
    payload: bytes


class _Asked(msgspec.Struct):
    to: str
    via: str
    deadline: float
    resolve: Resolve


class _Outgoing(msgspec.Struct):
    """The pieces that wait to be sent over one link."""

    waiting: deque[Iterator[RpcChunk]] = msgspec.field(default_factory=deque)
    sizes: deque[int] = msgspec.field(default_factory=deque)
    size: int = 0
    pumping: bool = False


class Rpc:
    """Belongs to the engine's loop."""

    def __init__(
        self,
        node: str,
        nonce: str,
        network: Network,
        *,
        linked: Callable[[], Collection[str]],
        is_linked: Callable[[str], bool],
        leader: Callable[[], str | None],
        clock: Clock,
        deliver: Callable[[RpcRequest], None],
    ) -> None:
        """
        Args:
            linked: Returns the peers of this cluster that can be reached now.
            is_linked: Whether this peer is among them. Called for each piece.
            nonce: Names this process. An answer to a question of an earlier process must not be taken for one to this
                process.
            deliver: Gets each question. Must not raise.
        """
        self._node = node
        self._network = network
        self._linked = linked
        self._is_linked = is_linked
        self._leader = leader
        self._clock = clock
        self._deliver = deliver
        # 40 bits name the process and 22 count: a number fits into 63 bits.
        self._number = int.from_bytes(blake2b(nonce.encode(), digest_size=5).digest()) << 22
        self._asked: dict[int, _Asked] = {}
        self._unanswered: dict[tuple[str, int], int] = {}  # (asking node, its number) -> size
        self._assembly = Assembly()
        self._outgoing: dict[str, _Outgoing] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    # --- asking and answering ----------------------------------------------------------------------------------------

    def ask(self, to: str, payload: bytes, deadline: float, resolve: Resolve) -> None:
        """
        Ask the node *to*.

        *resolve* is called once: with the answer, or with Unavailable when none will come, or none has come by
        *deadline* on the engine's clock. Deadlines are checked each `_LOOK_S`, so the error may come that much later.
        Its `unsent` tells whether it is certain that *to* never gets the question.
        """
        via = self._route(to)
        if via is None or self._stopped:
            resolve(_unsent(f"{to} cannot be reached"))
            return
        self._number += 1
        letter = RpcMessage(self._node, to, self._number, False, payload)
        if not self._enqueue(via, len(payload), pieces(letter)):
            resolve(_unsent(f"too much waits to be sent to {via}"))
            return
        self._asked[self._number] = _Asked(to, via, deadline, resolve)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_LOOK_S, self._look)

    def answer(self, question: RpcRequest, payload: bytes) -> None:
        """Answer *question*, once. The answer may be lost if the link is gone."""
        if self._unanswered.pop((question.origin, question.number), None) is not None:
            self._reply(question.via, question.origin, question.number, payload)

    # --- the network's side ------------------------------------------------------------------------------------------

    def receive(self, peer: str, piece: RpcChunk) -> None:
        """Raises ValueError if *peer* sends something that no node sends."""
        check_piece(piece)
        if piece.to != self._node:
            self._pass_on(peer, piece)
            return
        try:
            letter = self._assembly.add(peer, piece)
        except OverflowError:
            self._refuse(peer, piece, f"{self._node} has too much to read")
            return
        if letter is None:
            return
        if letter.answers:
            self._answered(peer, letter)
        else:
            self._take(peer, letter)

    def unlinked(self, peer: str) -> None:
        """Fail the questions that were asked over this link: they, or their answers, may be lost."""
        self._assembly.unlinked(peer)
        self._outgoing.pop(peer, None)
        for number in [number for number, asked in self._asked.items() if asked.via == peer]:
            asked = self._asked.pop(number)
            asked.resolve(_unknown(f"the connection with {peer} was lost before {asked.to} answered"))

    def stop(self, error: BaseException) -> None:
        """Every caller that waits gets *error*."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        asked, self._asked = self._asked, {}
        for one in asked.values():
            one.resolve(error)
        self._outgoing.clear()

    # --- routes ------------------------------------------------------------------------------------------------------

    def _route(self, to: str) -> str | None:
        """The peer that leads to the node *to*; None if there is none."""
        if self._is_linked(to):
            return to
        leader = self._leader()
        if leader is not None and self._is_linked(leader):
            return leader
        return min(self._linked(), default=None)

    def _pass_on(self, peer: str, piece: RpcChunk) -> None:
        # Only from the sending node itself, so a piece is passed on once and cannot go in circles.
        if piece.origin != peer:
            return
        if not self._is_linked(piece.to):
            self._refuse(peer, piece, f"neither {peer} nor {self._node} is linked with {piece.to}")
        elif not self._enqueue(piece.to, len(piece.data), iter((piece,))):
            self._refuse(peer, piece, f"too much waits at {self._node} to be sent to {piece.to}")

    def _refuse(self, peer: str, piece: RpcChunk, problem: str) -> None:
        """Refuse a question at its first piece. Later it is too late to say that it was not delivered."""
        if piece.offset == 0 and not piece.answers:
            self._reply(peer, piece.origin, piece.number, b"", problem)

    def _reply(self, peer: str, to: str, number: int, payload: bytes, problem: str = "") -> None:
        if not self._is_linked(peer):
            found = self._route(to)
            if found is None:
                return
            peer = found
        self._enqueue(peer, len(payload), pieces(RpcMessage(self._node, to, number, True, payload, problem[:200])))

    def _take(self, peer: str, letter: RpcMessage) -> None:
        taken = sum(self._unanswered.values())
        too_many = len(self._unanswered) >= _UNANSWERED_MAX or taken + len(letter.payload) > _UNANSWERED_BYTES_MAX
        key = (letter.origin, letter.number)
        if too_many or self._stopped:
            self._reply(peer, letter.origin, letter.number, b"", f"{self._node} has too many questions to answer")
        elif key not in self._unanswered:
            self._unanswered[key] = len(letter.payload)
            self._deliver(RpcRequest(letter.origin, letter.number, peer, letter.payload))

    def _answered(self, peer: str, letter: RpcMessage) -> None:
        asked = self._asked.get(letter.number)
        # An answer comes from the node that was asked. A problem may also come from the node that was to pass it on.
        if asked is None or letter.origin not in ((asked.to, asked.via) if letter.problem else (asked.to,)):
            return
        del self._asked[letter.number]
        asked.resolve(_unsent(letter.problem) if letter.problem else letter.payload)

    def _look(self) -> None:
        now = self._clock.now()
        for number in [number for number, asked in self._asked.items() if asked.deadline <= now]:
            asked = self._asked.pop(number)
            asked.resolve(_unknown(f"{asked.to} did not answer in time"))
        self._timer = asyncio.get_running_loop().call_later(_LOOK_S, self._look) if self._asked else None

    # --- sending -----------------------------------------------------------------------------------------------------

    def _enqueue(self, peer: str, size: int, frames: Iterator[RpcChunk]) -> bool:
        outgoing = self._outgoing.setdefault(peer, _Outgoing())
        if outgoing.size + size > _QUEUE_BYTES_MAX:
            return False
        outgoing.waiting.append(frames)
        outgoing.sizes.append(size)
        outgoing.size += size
        if not outgoing.pumping:
            outgoing.pumping = True
            self._pump(peer, outgoing)
        return True

    def _pump(self, peer: str, outgoing: _Outgoing) -> None:
        """Send one piece, and schedule the next, so that the loop can do other work in between."""
        if self._outgoing.get(peer) is not outgoing:
            return
        if self._network.backlog(peer) <= _ROOM_BYTES:
            self._send_one(peer, outgoing)
            if not outgoing.waiting:
                outgoing.pumping = False
                return
            asyncio.get_running_loop().call_soon(self._pump, peer, outgoing)
        else:
            asyncio.get_running_loop().call_later(_PAUSE_S, self._pump, peer, outgoing)

    def _send_one(self, peer: str, outgoing: _Outgoing) -> None:
        piece = next(outgoing.waiting[0], None)
        if piece is not None:
            self._network.send(peer, piece)
        if piece is None or piece.offset + len(piece.data) >= piece.size:
            outgoing.waiting.popleft()
            outgoing.size -= outgoing.sizes.popleft()


def _unsent(message: str) -> Unavailable:
    error = Unavailable(f"{message}; nothing was sent")
    error.unsent = True
    return error


def _unknown(message: str) -> Unavailable:
    return Unavailable(f"{message}; the message may have arrived")
