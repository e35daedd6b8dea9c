"""
Simulated TCP streams between hosts, with fault injection.

A stream either delivers all bytes in order or breaks. Data arrives in chunks of random length.

Each direction between two hosts can be cut independently. Data sent during a cut is queued, as if TCP retransmitted it.
It arrives in one burst when the link heals, even if the sender has since closed the stream and opened another. A killed
process resets its streams. A host that loses power sends nothing, not even a refusal.

Bytes are in flight until the receiving process has read them, and the sockets hold only so many. The rest waits in the
sender's write buffer, whether the link is narrow or cut or the receiver is frozen. An abort or a kill discards it.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from pydrm.testing.simulation.scheduler import Scheduler, SimLoop

__all__ = ["SimNetwork"]

_LATENCY_S = 0.0002
_TORN_FRACTION = 0.02
_IN_FLIGHT_BYTES_MAX = 4 * 1024 * 1024  # the largest send buffer of a socket on Linux, by default


class SimNetwork:
    def __init__(self, scheduler: Scheduler, random: Random) -> None:
        self._scheduler = scheduler
        self._random = random
        self._listeners: dict[tuple[str, int], tuple[Any, SimLoop, Callable[[], asyncio.Protocol]]] = {}
        self._streams: list[_Stream] = []
        self._cut: set[tuple[str, str]] = set()
        self._powered_off: set[str] = set()
        self._slow: dict[tuple[str, str], float] = {}
        self._names: dict[str, str] = {}
        # How long a number of bytes occupy their stream. Unlike the latency, this adds up.
        self._sending_s: Callable[[str, str, int], float] = lambda source, target, size: 0.0
        self.meshed_ports: set[int] = set()  # a proxy beside the caller accepts these connections, even if they fail

    def give_address(self, name: str, address: str) -> None:
        """Give *address* (without a port) to the host *name*."""
        self._names[address] = name

    # --- faults ------------------------------------------------------------------------------------------------------

    def cut(self, source: str, target: str) -> None:
        """Queue all data that *source* sends to *target* until `heal` is called."""
        self._cut.add((source, target))

    def heal(self, source: str, target: str) -> None:
        """Undo `cut` and deliver the queued data."""
        self._cut.discard((source, target))
        for stream in list(self._streams):
            stream.flush(source, target)

    def slow(self, source: str, target: str, latency_s: float) -> None:
        """Set the latency from *source* to *target*; 0 restores the default."""
        self._slow[source, target] = latency_s

    def reset(self, one: str, other: str) -> None:
        """Break every stream between two hosts, as a middlebox does."""
        for stream in list(self._streams):
            if stream.joins(one, other):
                stream.break_off()

    def host_gone(self, name: str, *, silently: bool) -> None:
        """End the streams of a process that was killed, or whose host lost power (*silently*)."""
        if silently:
            self._powered_off.add(name)
        for address in [address for address in self._listeners if self._names[address[0]] == name]:
            del self._listeners[address]
        for stream in list(self._streams):
            stream.end_gone(name, silently=silently)

    def host_booted(self, name: str) -> None:
        """Make a host that had lost power respond again."""
        self._powered_off.discard(name)

    # --- called by the loops -----------------------------------------------------------------------------------------

    def listen(
        self, host: Any, loop: SimLoop, factory: Callable[[], asyncio.Protocol], address: str, port: int
    ) -> _Listener:
        if (address, port) in self._listeners:
            raise OSError(98, "Address already in use")
        self._listeners[address, port] = (host, loop, factory)
        return _Listener(self._listeners, (address, port))

    def knows(self, address: object) -> bool:
        """Return whether a simulated node has this address."""
        return address in self._names

    async def connect(
        self, host: Any, loop: SimLoop, factory: Callable[[], asyncio.Protocol], address: str, port: int
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        name = self._names[address]
        there = self.latency(host.name, name)
        back = self.latency(name, host.name)
        if (host.name, name) in self._cut or (name, host.name) in self._cut:
            await loop.create_future()  # hangs until the caller times out
        await asyncio.sleep(there)
        if name in self._powered_off:
            await loop.create_future()
        listener = self._listeners.get((address, port))
        if listener is None and port in self.meshed_ports:
            listener = (host, loop, _HangUp)
        if listener is None:
            await asyncio.sleep(back)
            raise ConnectionRefusedError(111, f"{address}:{port} refused")
        stream = _Stream(self, self._scheduler, (host, loop), listener[:2])
        self._streams.append(stream)
        stream.open_passive(listener[2])
        await asyncio.sleep(back)
        return stream.open_active(factory)

    def latency(self, source: str, target: str) -> float:
        slow = self._slow.get((source, target), 0.0)
        return (slow or _LATENCY_S) * (0.5 + self._random.random())

    def torn_at(self, size: int) -> int:
        """Return the offset at which to split a message. Usually it is *size* or more, which means no split."""
        return int(size * self._random.random() / _TORN_FRACTION) if size else 0

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cut

    def forget(self, stream: _Stream) -> None:
        """Remove a stream on which neither end will send again."""
        if stream in self._streams:
            self._streams.remove(stream)


class _HangUp(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class _Listener:
    def __init__(self, listeners: dict[tuple[str, int], Any], address: tuple[str, int]) -> None:
        self._listeners = listeners
        self._address = address

    def close(self) -> None:
        self._listeners.pop(self._address, None)


class _Stream:
    """The two ends of a connection, and the data in flight between them."""

    def __init__(
        self, network: SimNetwork, scheduler: Scheduler, active: tuple[Any, SimLoop], passive: tuple[Any, SimLoop]
    ) -> None:
        self.network = network
        self.scheduler = scheduler
        self.ends = (_End(self, 0, *active), _End(self, 1, *passive))

    def open_passive(self, factory: Callable[[], asyncio.Protocol]) -> None:
        end = self.ends[1]

        def made() -> None:
            end.protocol = factory()
            end.protocol.connection_made(end)

        end.loop.call_soon(made)

    def open_active(self, factory: Callable[[], asyncio.Protocol]) -> tuple[asyncio.Transport, asyncio.Protocol]:
        end = self.ends[0]
        end.protocol = factory()
        end.protocol.connection_made(end)
        end.receive_early()
        return end, end.protocol

    def joins(self, one: str, other: str) -> bool:
        return {self.ends[0].host.name, self.ends[1].host.name} == {one, other}

    def flush(self, source: str, target: str) -> None:
        for end in self.ends:
            if (end.host.name, end.peer.host.name) == (source, target):
                end.send_stalled()

    def break_off(self) -> None:
        for end in self.ends:
            end.break_off()

    def end_gone(self, name: str, *, silently: bool) -> None:
        for end in self.ends:
            if end.host.name == name:
                end.vanish(silently=silently)

    def end_over(self) -> None:
        if all(end.over for end in self.ends):
            self.network.forget(self)


class _End(asyncio.Transport):
    """One end of a stream, as an asyncio transport."""

    def __init__(self, stream: _Stream, number: int, host: Any, loop: SimLoop) -> None:
        super().__init__()
        self.host = host
        self.loop = loop
        self.protocol: asyncio.Protocol | None = None
        self.gone = False
        self._stream = stream
        self._number = number
        self._closing = False
        self._sent_at = self._arrives_at = 0.0
        self._write_buffer = bytearray()
        self._in_flight_bytes = 0
        self._stalled: list[bytes | None] = []
        self._early: list[bytes | None] = []

    @property
    def peer(self) -> _End:
        return self._stream.ends[1 - self._number]

    # Called by users of asyncio.

    def write(self, data: Any) -> None:
        if not self._closing:
            self._write_buffer += data
            self._fill_socket()

    def close(self) -> None:
        if not self._closing:
            self._send_buffered(len(self._write_buffer))
            self.send(None)
            self.lose(None)

    def abort(self) -> None:
        if not self._closing:
            self._write_buffer.clear()
            self._stalled.clear()
            self.close()

    def is_closing(self) -> bool:
        return self._closing

    def get_write_buffer_size(self) -> int:
        return len(self._write_buffer)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.peer.host.name, 0) if name == "peername" else default

    # Called by the network.

    @property
    def over(self) -> bool:
        """Whether this end has permanently finished sending."""
        return (self._closing or self.gone) and not self._stalled

    def send(self, data: bytes | None) -> None:
        """Send bytes, or EOF if *data* is None. Do nothing if the process has terminated."""
        if self.gone:
            return
        if self._stalled or self._stream.network.is_cut(self.host.name, self.peer.host.name):
            self._stalled.append(data)
        else:
            self._transmit(data)

    def _fill_socket(self) -> None:
        if not self._closing:
            self._send_buffered(_IN_FLIGHT_BYTES_MAX - self._in_flight_bytes)

    def _send_buffered(self, bytes_max: int) -> None:
        if data := bytes(self._write_buffer[:bytes_max]):
            del self._write_buffer[:bytes_max]
            self._in_flight_bytes += len(data)
            self.send(data)

    def _was_read(self, size: int) -> None:
        self._in_flight_bytes -= size
        if self._write_buffer:
            self.loop.call_soon(self._fill_socket)  # a frozen process doesn't empty its buffer

    def _transmit(self, data: bytes | None) -> None:
        piece = self._stream.network.torn_at(len(data or b""))
        if data is not None and 0 < piece < len(data):
            self._carry(data[:piece])
            data = data[piece:]
        self._carry(data)

    def _carry(self, data: bytes | None) -> None:
        network, link = self._stream.network, (self.host.name, self.peer.host.name)
        self._sent_at = max(self._sent_at, self._stream.scheduler.now) + network._sending_s(*link, len(data or b""))
        self._arrives_at = max(self._arrives_at, self._sent_at + network.latency(*link))
        self._stream.scheduler.call_at(self._arrives_at, partial(self._arrived, data))

    def _arrived(self, data: bytes | None) -> None:
        self.peer.loop.call_soon(self.peer.receive, data)

    def send_stalled(self) -> None:
        """Send all queued data. Like a kernel, do so even if the process has terminated."""
        stalled, self._stalled = self._stalled, []
        burst = b"".join(data for data in stalled if data is not None)
        if burst:
            self._transmit(burst)
        if None in stalled:
            self._transmit(None)
        self._stream.end_over()

    def vanish(self, *, silently: bool) -> None:
        """Close this end when its process dies. If *silently*, the host lost power, and queued data is lost too."""
        if silently:
            self._stalled.clear()
        else:
            self.send(None)
        self.gone = True
        self._stream.end_over()

    def break_off(self) -> None:
        self._stalled.clear()
        self.lose(ConnectionResetError(104, "reset"))

    def receive(self, data: bytes | None) -> None:
        if self._closing or self.gone:
            return
        if self.protocol is None:
            self._early.append(data)
            return
        if data is None:
            self.lose(None)
        else:
            self.peer._was_read(len(data))
            self.protocol.data_received(data)

    def receive_early(self) -> None:
        """Deliver the data that arrived before the protocol was created."""
        for data in self._early:
            self.loop.call_soon(self.receive, data)

    def lose(self, error: Exception | None) -> None:
        if self._closing:
            return
        self._closing = True
        self._stream.end_over()
        if not self.gone and self.protocol is not None:
            self.loop.call_soon(self.protocol.connection_lost, error)
