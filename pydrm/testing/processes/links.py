"""
TCP proxies that simulate network partitions between nodes, without root or a firewall.

Each ordered pair of nodes has a port, which the first node connects to instead of the second node's address. While a
link is cut, data is delayed, as TCP does when the network drops segments. It is delivered when the link heals; nothing
is lost, and neither end gets an error. A new connection over a cut link is accepted but gets no response.
"""

import asyncio
import threading
import warnings
from collections.abc import Mapping
from typing import Self

from pydrm.core.codec import CodecError
from pydrm.engine.links.channel import looks_like_tls
from pydrm.engine.links.frames import Hello, decode_frame

__all__ = ["Links"]

CHUNK_BYTES = 64 * 1024
START_TIMEOUT_S = 10.0
ACCEPT_S = 0.02

Direction = tuple[str, str]  # (from, to)


class Links:
    """
    Proxies between all pairs of nodes. They run in their own thread; methods may be called from any other thread.

    Use as a context manager, which closes all ports and connections on exit.
    """

    def __init__(self, addresses: Mapping[str, str]) -> None:
        """*addresses* maps each node to its real listening address, as host:port."""
        self._addresses = dict(addresses)
        self._pairs = [(one, other) for one in addresses for other in addresses if one != other]
        self._ports: dict[Direction, int] = {}
        self._flowing: dict[Direction, asyncio.Event] = {}
        self._carriers: dict[asyncio.Task[None], asyncio.StreamWriter] = {}  # proxy task -> accepted connection
        self._loop = asyncio.new_event_loop()
        self._started = threading.Event()
        self._over = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="pydrm-links", daemon=True)

    def start(self) -> None:
        self._thread.start()
        if not self._started.wait(START_TIMEOUT_S):
            raise RuntimeError("the links did not start")

    def address(self, dialler: str, dialled: str) -> str:
        """Return the address that *dialler* must use to reach *dialled*."""
        return f"127.0.0.1:{self._ports[dialler, dialled]}"

    def cut(self, source: str, target: str, *, one_way: bool = False) -> None:
        """Block traffic from *source* to *target*, and in the opposite direction too unless *one_way* is set."""
        if (source, target) not in self._pairs:
            raise KeyError(f"no link from {source} to {target}; the links connect {', '.join(self._addresses)}")
        self._loop.call_soon_threadsafe(self._flowing[source, target].clear)
        if not one_way:
            self._loop.call_soon_threadsafe(self._flowing[target, source].clear)

    def isolate(self, *nodes: str) -> None:
        """Cut every link between *nodes* and the others."""
        for node in nodes:
            for other in self._addresses:
                if other not in nodes:
                    self.cut(node, other)

    def heal(self) -> None:
        """Restore all links. Delayed data is delivered first."""
        for flowing in self._flowing.values():
            self._loop.call_soon_threadsafe(flowing.set)

    def close(self) -> None:
        if not self._thread.is_alive():
            self._loop.close()
            return
        self._loop.call_soon_threadsafe(self._over.set)
        self._thread.join()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    # These methods run on the loop.

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        async with asyncio.TaskGroup() as carriers:
            servers = [await self._listen(pair, carriers) for pair in self._pairs]
            self._started.set()
            await self._over.wait()
            # A connection that was just accepted has no task yet, and asyncio would leak it when its server closes.
            await asyncio.sleep(ACCEPT_S)
            for server in servers:
                server.close()
            for carrier, near in self._carriers.items():
                carrier.cancel()
                near.transport.abort()  # a task that has not started yet would not close it

    async def _listen(self, pair: Direction, carriers: asyncio.TaskGroup) -> asyncio.Server:
        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            carrier = carriers.create_task(self._carry(pair, reader, writer))
            self._carriers[carrier] = writer
            carrier.add_done_callback(self._carriers.pop)

        self._flowing[pair] = asyncio.Event()
        self._flowing[pair].set()
        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        self._ports[pair] = server.sockets[0].getsockname()[1]
        return server

    async def _carry(self, pair: Direction, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        owner, dialled = pair
        ends = [writer]
        try:
            dialler, already_read = await self._identify(owner, reader)
            if (dialler, dialled) not in self._pairs:
                dialler = owner  # a node that was added later has no links of its own, and may know no other address
            await self._flowing[dialler, dialled].wait()
            host, _, port = self._addresses[dialled].rpartition(":")
            far_reader, far_writer = await asyncio.open_connection(host, int(port))
            ends.append(far_writer)
            far_writer.write(already_read)
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(_pump(reader, far_writer, self._flowing[dialler, dialled]))
                pumps.create_task(_pump(far_reader, writer, self._flowing[dialled, dialler]))
        except* OSError:
            pass  # the target is down or one end disconnected; the other end sees its connection close
        finally:
            for end in ends:
                end.close()

    async def _identify(self, owner: str, reader: asyncio.StreamReader) -> tuple[str, bytes]:
        """Return who has connected to a port that is meant for *owner*, and the bytes that were read to find out."""
        return owner, b""


class _NodeLinks(Links):
    """
    Links between pydrm nodes.

    A cluster stores the `peers` of its first leader, so every node also dials the ports that are meant for that leader.
    Only the Hello, which is the first frame, tells whose connection it is.

    Attributes:
        gaps: The reasons why traffic may get past a cut. `cut` warns of each.
    """

    def __init__(self, addresses: Mapping[str, str]) -> None:
        super().__init__(addresses)
        self.gaps: list[str] = []

    def cut(self, source: str, target: str, *, one_way: bool = False) -> None:
        super().cut(source, target, one_way=one_way)
        for gap in self.gaps:
            try:
                warnings.warn(f"the partition may be incomplete: {gap}", RuntimeWarning, stacklevel=2)
            except RuntimeWarning as warning:
                # The test may not depend on the gap, so a filter that turns warnings into errors must not fail it.
                warnings.showwarning(warning, RuntimeWarning, __file__, 0)

    async def _identify(self, owner: str, reader: asyncio.StreamReader) -> tuple[str, bytes]:
        try:
            header = await reader.readexactly(4)
            if looks_like_tls(header):
                return owner, header
            body = await reader.readexactly(int.from_bytes(header, "little"))
            frame = decode_frame(body)
        except (asyncio.IncompleteReadError, CodecError) as error:
            raise ConnectionAbortedError("the connection did not begin with a frame") from error
        dialler = frame.node if isinstance(frame, Hello) else owner
        return dialler, header + body


async def _pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, flowing: asyncio.Event) -> None:
    """Forward data and then EOF from *reader* to *writer*, pausing while *flowing* is not set."""
    while data := await reader.read(CHUNK_BYTES):
        await flowing.wait()
        writer.write(data)
        await writer.drain()
    await flowing.wait()
    if writer.can_write_eof():
        writer.write_eof()
