"""
Request-response messaging between nodes over the existing links, bypassing the Raft log.

A request is sent directly to a connected node, and otherwise relayed by the leader or any other peer. Non-voting nodes
are never connected to each other, and two voters may be briefly partitioned.

Nothing is stored or retried. Without a response it is unknown whether the request arrived, unless the error is
`unsent`. Raft has priority: a chunk is written only while the link's buffer is nearly empty.

Messages are split into chunks and reassembled by the receiver.

    Rule 1.  Chunks are small, so that Raft messages never wait long behind one.
    Rule 2.  The chunks of a message must arrive in order over one link; otherwise the message is dropped.
    Rule 3.  The total size of incomplete messages is limited per link. They are dropped when the link closes.
    Rule 4.  An incomplete message that has stalled gives its room to a new one. If the sender of a relayed message
             crashes, the rest never arrives, although the link to the relay stays open.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterator
from hashlib import blake2b
from typing import Protocol

import msgspec

from pydrm.engine.links.frames import Frame, RpcChunk
from pydrm.errors import Unavailable
from pydrm.system.clock import Clock

MESSAGE_BYTES_MAX = 1024 * 1024 + 4096  # a payload of 1 MiB, plus metadata
CHUNK_BYTES_MAX = 64 * 1024
_NAME_BYTES_MAX = 64
_PARTIAL_BYTES_MAX = 8 * MESSAGE_BYTES_MAX
_STALLED_AFTER_S = 10.0

_ROOM_BYTES = 128 * 1024
_PAUSE_S = 0.002
_QUEUE_BYTES_MAX = 8 * MESSAGE_BYTES_MAX
# The requests that a node serves at once. The sends of one resource may use half of this room.
OUTSTANDING_MAX = 512
OUTSTANDING_BYTES_MAX = 32 * MESSAGE_BYTES_MAX
# A response cannot be refused and retried, so there is room for a reply of 256 KiB to every unanswered request.
_RESPONSES_BYTES_MAX = _QUEUE_BYTES_MAX + OUTSTANDING_MAX * 256 * 1024
_CHECK_S = 0.5

Resolve = Callable[[bytes | BaseException], None]


class RpcMessage(msgspec.Struct, frozen=True):
    """
    Attributes:
        origin, to: The names of the sending and the receiving node.
        number: The request id, chosen by the requesting node.
        problem: Why the request was not delivered, or "".
    """

    origin: str
    to: str
    number: int
    is_response: bool
    payload: bytes = b""
    problem: str = ""


def pieces(message: RpcMessage) -> Iterator[RpcChunk]:
    """Split *message* into frames."""
    size = len(message.payload)
    for offset in range(0, size or 1, CHUNK_BYTES_MAX):
        data = message.payload[offset : offset + CHUNK_BYTES_MAX]
        yield RpcChunk(
            message.origin, message.to, message.number, message.is_response, size, offset, data, message.problem
        )


def check_chunk(chunk: RpcChunk) -> None:
    """Raise ValueError if *chunk* is malformed."""
    if not 0 <= chunk.size <= MESSAGE_BYTES_MAX:
        raise ValueError(f"invalid message size {chunk.size}")
    if len(chunk.data) > CHUNK_BYTES_MAX or chunk.offset < 0 or chunk.offset + len(chunk.data) > chunk.size:
        raise ValueError(f"invalid chunk: {len(chunk.data)} bytes at offset {chunk.offset} of {chunk.size}")
    if not chunk.data and chunk.size:
        raise ValueError("empty chunk in a non-empty message")
    if not all(0 < len(name.encode()) <= _NAME_BYTES_MAX for name in (chunk.origin, chunk.to)):
        raise ValueError("invalid sender or receiver name")
    if len(chunk.problem) > 200:
        raise ValueError("error text is too long")


class _Partial(msgspec.Struct):
    link: str
    size: int
    data: bytearray
    last_chunk_at: float


class Assembly:
    """Reassembles messages from their chunks."""

    def __init__(self) -> None:
        self._partial: dict[tuple[str, bool, int], _Partial] = {}

    def add(self, link: str, chunk: RpcChunk, now: float) -> RpcMessage | None:
        """
        Add *chunk*, received from the peer *link*, and return the message if it is now complete.

        Raises:
            OverflowError: There is no room for the message that starts with this chunk. Its other chunks will be
                dropped.
        """
        if chunk.offset == 0 and len(chunk.data) == chunk.size:
            return _message(chunk, chunk.data)
        key = (chunk.origin, chunk.is_response, chunk.number)
        if chunk.offset == 0:
            if chunk.size > self._free_bytes(link):
                self._drop_stalled(link, now)
            if chunk.size > self._free_bytes(link):
                raise OverflowError
            self._partial[key] = _Partial(link, chunk.size, bytearray(chunk.data), now)
            return None
        partial = self._partial.get(key)
        if partial is None:
            return None
        if (partial.link, partial.size, len(partial.data)) != (link, chunk.size, chunk.offset):
            del self._partial[key]
            return None
        partial.data += chunk.data
        partial.last_chunk_at = now
        if len(partial.data) < partial.size:
            return None
        del self._partial[key]
        return _message(chunk, bytes(partial.data))

    def unlinked(self, link: str) -> None:
        """Drop the incomplete messages from the peer *link*."""
        for key in [key for key, partial in self._partial.items() if partial.link == link]:
            del self._partial[key]

    def _free_bytes(self, link: str) -> int:
        return _PARTIAL_BYTES_MAX - sum(partial.size for partial in self._partial.values() if partial.link == link)

    def _drop_stalled(self, link: str, now: float) -> None:
        for key, partial in list(self._partial.items()):
            if partial.link == link and now - partial.last_chunk_at > _STALLED_AFTER_S:
                del self._partial[key]


def _message(chunk: RpcChunk, payload: bytes) -> RpcMessage:
    return RpcMessage(chunk.origin, chunk.to, chunk.number, chunk.is_response, payload, chunk.problem)


class Network(Protocol):
    """The part of `Transport` that `Rpc` uses."""

    def send(self, peer: str, frame: Frame) -> None: ...

    def backlog(self, peer: str) -> int:
        """Return the number of bytes buffered for *peer*."""


class RpcRequest(msgspec.Struct, frozen=True):
    """
    A request from another node. Respond to it once with `Rpc.respond`.

    Attributes:
        via: The peer that delivered it, which also gets the response.
    """

    origin: str
    number: int
    via: str
    payload: bytes


class _PendingRequest(msgspec.Struct):
    to: str
    via: str
    deadline: float
    resolve: Resolve


class _Outgoing(msgspec.Struct):
    """The chunks queued for one link."""

    waiting: deque[Iterator[RpcChunk]] = msgspec.field(default_factory=deque)
    sizes: deque[int] = msgspec.field(default_factory=deque)
    size: int = 0
    pumping: bool = False


class Rpc:
    """Sends, receives and relays requests. Runs on the engine's loop."""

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
            is_linked: Returns whether a given peer is among them. Called for each chunk.
            nonce: Identifies this process, so that responses meant for an earlier process are not accepted.
            deliver: Called with each incoming request. Must not raise.
        """
        self._node = node
        self._network = network
        self._linked = linked
        self._is_linked = is_linked
        self._leader = leader
        self._clock = clock
        self._deliver = deliver
        # 40 bits identify the process and 22 are a counter, so an id fits into 63 bits.
        self._number = int.from_bytes(blake2b(nonce.encode(), digest_size=5).digest()) << 22
        self._pending: dict[int, _PendingRequest] = {}
        self._outstanding: dict[tuple[str, int], int] = {}  # (origin, request id) -> size
        self._assembly = Assembly()
        self._outgoing: dict[str, _Outgoing] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    # --- requests and responses ---------------------------------------------------------------------------------------

    def request(self, to: str, payload: bytes, deadline: float, resolve: Resolve) -> None:
        """
        Send a request to the node *to*.

        *resolve* is called once, with the response, or with Unavailable on failure or after *deadline* on the engine's
        clock. Deadlines are checked every `_CHECK_S`, so the error may be that late. Its `unsent` attribute is true if
        *to* certainly never receives the request.
        """
        via = self._route(to)
        if via is None or self._stopped:
            resolve(_unsent(f"{to} cannot be reached"))
            return
        self._number += 1
        message = RpcMessage(self._node, to, self._number, False, payload)
        if not self._enqueue(via, len(payload), pieces(message)):
            resolve(_unsent(f"the send queue for {via} is full"))
            return
        self._pending[self._number] = _PendingRequest(to, via, deadline, resolve)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self._expire)

    def respond(self, request: RpcRequest, payload: bytes) -> None:
        """Respond to *request*, at most once. The response is lost if the link has closed."""
        if self._outstanding.pop((request.origin, request.number), None) is not None:
            self._reply(request.via, request.origin, request.number, payload)

    # --- network events -----------------------------------------------------------------------------------------------

    def receive(self, peer: str, chunk: RpcChunk) -> None:
        """Process a chunk from *peer*. Raises ValueError if it is malformed."""
        check_chunk(chunk)
        if chunk.to != self._node:
            self._relay(peer, chunk)
            return
        try:
            message = self._assembly.add(peer, chunk, self._clock.now())
        except OverflowError:
            self._reject(peer, chunk, f"{self._node} has a full receive buffer")
            return
        if message is None:
            return
        if message.is_response:
            self._on_response(peer, message)
        else:
            self._take(peer, message)

    def unlinked(self, peer: str) -> None:
        """Fail the requests sent over the link to *peer*, since they or their responses may be lost."""
        self._assembly.unlinked(peer)
        self._outgoing.pop(peer, None)
        for number in [number for number, pending in self._pending.items() if pending.via == peer]:
            pending = self._pending.pop(number)
            pending.resolve(_unknown(f"the connection with {peer} was lost before {pending.to} responded"))

    def stop(self, error: BaseException) -> None:
        """Fail all pending requests with *error*."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        pending, self._pending = self._pending, {}
        for one in pending.values():
            one.resolve(error)
        self._outgoing.clear()

    # --- routes ------------------------------------------------------------------------------------------------------

    def _route(self, to: str) -> str | None:
        """Return the next hop towards the node *to*, or None."""
        if self._is_linked(to):
            return to
        leader = self._leader()
        if leader is not None and self._is_linked(leader):
            return leader
        return min(self._linked(), default=None)

    def _relay(self, peer: str, chunk: RpcChunk) -> None:
        # Relay only chunks that come directly from their origin, so that they cannot loop.
        if chunk.origin != peer:
            return
        if not self._is_linked(chunk.to):
            self._reject(peer, chunk, f"neither {peer} nor {self._node} is connected to {chunk.to}")
        elif not self._enqueue(chunk.to, len(chunk.data), iter((chunk,)), is_response=chunk.is_response):
            self._reject(peer, chunk, f"the send queue from {self._node} to {chunk.to} is full")

    def _reject(self, peer: str, chunk: RpcChunk, problem: str) -> None:
        """Reject a request at its first chunk. After that it can no longer be reported as undelivered."""
        if chunk.offset == 0 and not chunk.is_response:
            self._reply(peer, chunk.origin, chunk.number, b"", problem)

    def _reply(self, peer: str, to: str, number: int, payload: bytes, problem: str = "") -> None:
        if not self._is_linked(peer):
            found = self._route(to)
            if found is None:
                return
            peer = found
        message = RpcMessage(self._node, to, number, True, payload, problem[:200])
        self._enqueue(peer, len(payload), pieces(message), is_response=True)

    def _take(self, peer: str, message: RpcMessage) -> None:
        taken = sum(self._outstanding.values())
        too_many = len(self._outstanding) >= OUTSTANDING_MAX or taken + len(message.payload) > OUTSTANDING_BYTES_MAX
        key = (message.origin, message.number)
        if too_many or self._stopped:
            self._reply(peer, message.origin, message.number, b"", f"{self._node} has too many pending requests")
        elif key not in self._outstanding:
            self._outstanding[key] = len(message.payload)
            self._deliver(RpcRequest(message.origin, message.number, peer, message.payload))

    def _on_response(self, peer: str, message: RpcMessage) -> None:
        pending = self._pending.get(message.number)
        # A response must come from the target node. An error may also come from the relay.
        if pending is None or message.origin not in ((pending.to, pending.via) if message.problem else (pending.to,)):
            return
        del self._pending[message.number]
        pending.resolve(_unsent(message.problem) if message.problem else message.payload)

    def _expire(self) -> None:
        now = self._clock.now()
        for number in [number for number, pending in self._pending.items() if pending.deadline <= now]:
            pending = self._pending.pop(number)
            pending.resolve(_unknown(f"{pending.to} did not respond in time"))
        self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self._expire) if self._pending else None

    # --- sending -----------------------------------------------------------------------------------------------------

    def _enqueue(self, peer: str, size: int, frames: Iterator[RpcChunk], *, is_response: bool = False) -> bool:
        outgoing = self._outgoing.setdefault(peer, _Outgoing())
        if outgoing.size + size > (_RESPONSES_BYTES_MAX if is_response else _QUEUE_BYTES_MAX):
            return False
        outgoing.waiting.append(frames)
        outgoing.sizes.append(size)
        outgoing.size += size
        if not outgoing.pumping:
            outgoing.pumping = True
            self._pump(peer, outgoing)
        return True

    def _pump(self, peer: str, outgoing: _Outgoing) -> None:
        """Send one chunk and schedule the next, so that the loop can do other work in between."""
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
        chunk = next(outgoing.waiting[0], None)
        if chunk is not None:
            self._network.send(peer, chunk)
        if chunk is None or chunk.offset + len(chunk.data) >= chunk.size:
            outgoing.waiting.popleft()
            outgoing.size -= outgoing.sizes.popleft()


def _unsent(message: str) -> Unavailable:
    error = Unavailable(f"{message}; nothing was sent")
    error.unsent = True
    return error


def _unknown(message: str) -> Unavailable:
    return Unavailable(f"{message}; the message may have arrived")
