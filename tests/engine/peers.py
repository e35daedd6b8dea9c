"""Transport-only nodes on real sockets."""

import logging
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from pydrm.engine import Security
from pydrm.engine.links.frames import Frame, Probe, ProbeResponse, Vote
from pydrm.engine.links.transport import Transport
from pydrm.system.clock import SystemClock
from tests.engine.raw_peers import Addresses, hello


class Peer:
    """
    A node that is nothing but its transport.

    Attributes:
        events: "+b" for each `linked` and "-b" for each `unlinked`.
        frames: What arrived, in order.
    """

    def __init__(
        self,
        name: str,
        addresses: Addresses,
        dials: str,
        *,
        security: Security | None = None,
        probed: Callable[[Probe], ProbeResponse] | None = None,
        **fields: object,
    ) -> None:
        self.hello = hello(name, address=addresses[name], **fields)
        self.events: list[str] = []
        self.frames: list[tuple[str, Frame]] = []
        self.transport = Transport(
            addresses[name],
            {other: addresses[other] for other in dials if other != name},
            hello=lambda: self.hello,
            linked=lambda peer, theirs: self.events.append(f"+{peer}"),
            unlinked=lambda peer: self.events.append(f"-{peer}"),
            receive=self._receive,
            probed=probed,
            clock=SystemClock(),
            random=random.Random(0),
            security=security or Security(),
        )
        self._dials = 0
        self._connect = self.transport._dialler._connect
        self.transport._dialler._connect = self._counted_connect

    @property
    def problem(self) -> str:
        return "; ".join(map(str, self.transport.problems))

    @property
    def links(self) -> list[str]:
        return sorted(self.transport.hellos())

    @property
    def pending_connections(self) -> int:
        return len(self.transport._pending)

    @property
    def is_connecting(self) -> bool:
        """Whether a new connection may still replace a link. A dial is only pending after its TCP handshake."""
        return bool(self._dials or self.pending_connections)

    def connection_with(self, peer: str) -> frozenset[object]:
        """Return both addresses of the link's TCP connection, to check that two nodes share it."""
        stream = self.transport._links[peer]._stream
        return frozenset({stream.get_extra_info("sockname"), stream.get_extra_info("peername")})

    async def _counted_connect(self, name: str, ip: str, port: int) -> str:
        self._dials += 1
        try:
            return await self._connect(name, ip, port)
        finally:
            self._dials -= 1

    def _receive(self, peer: str, frame: Frame) -> None:
        if frame == Vote(666):
            raise ValueError("a bad frame")
        self.frames.append((peer, frame))


@asynccontextmanager
async def running(*peers: Peer) -> AsyncIterator[None]:
    try:
        for peer in peers:
            await peer.transport.start()
        yield
    finally:
        for peer in peers:
            await peer.transport.stop()


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
