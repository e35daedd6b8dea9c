"""
Sends a single `Probe` to an address whose node is unknown, and returns the response.

A probe uses the same port and the same TLS as a link, but its connection closes after one exchange.
"""

import asyncio
from contextlib import suppress

from pydrm.engine.links.channel import TlsFailed
from pydrm.engine.links.dialler import CONNECT_TIMEOUT_S
from pydrm.engine.links.frames import Frame, Probe, ProbeResponse, Rejection
from pydrm.engine.links.link import Link
from pydrm.engine.links.link_problems import printable
from pydrm.engine.links.tls import Tls, TlsPolicy
from pydrm.system.address import split_address
from pydrm.system.dns import Address, numeric_host, resolve

SILENT = "no response"


class Prober:
    """Runs on the engine's loop."""

    def __init__(self, tls: Tls | None, policy: TlsPolicy) -> None:
        self._tls = tls
        self._policy = policy

    async def probe(self, address: str, probe: Probe, timeout_s: float) -> ProbeResponse | str:
        """
        Return the response of the node at *address*, or why there is none: `SILENT` or an error message.

        If *address* is a name with several IP addresses, each but the last may add `CONNECT_TIMEOUT_S` to *timeout_s*.
        """
        deadline = asyncio.get_running_loop().time() + timeout_s
        try:
            async with asyncio.timeout_at(deadline) as timeout:
                if not await self._policy.covers(address):
                    return "it is not on loopback: set tls_cert, tls_key and tls_ca"
                *others, last = await resolve(*split_address(address))
                for other in others:
                    deadline += CONNECT_TIMEOUT_S
                    timeout.reschedule(deadline)
                    with suppress(OSError):
                        return await self._exchange(other, probe, CONNECT_TIMEOUT_S)
                return await self._exchange(last, probe, None)
        except OSError, ValueError, OverflowError:
            return SILENT

    async def _exchange(self, to: Address, probe: Probe, connect_timeout_s: float | None) -> ProbeResponse | str:
        """Raises OSError if there is no connection."""
        exchange = _Exchange(probe, self._tls)
        link = Link(exchange)
        try:
            async with asyncio.timeout(connect_timeout_s):
                await asyncio.get_running_loop().create_connection(lambda: link, numeric_host(to), to[1][1])
            return await exchange.result
        finally:
            link.abort()


class _Exchange:
    """The `LinkOwner` of one probe."""

    def __init__(self, probe: Probe, tls: Tls | None) -> None:
        self.result: asyncio.Future[ProbeResponse | str] = asyncio.get_running_loop().create_future()
        self._probe = probe
        self._tls = tls

    def link_opened(self, link: Link) -> None:
        if self._tls is not None:
            link.secure(self._tls.channel(dials=True))
        else:
            link.send(self._probe)

    def link_ready(self, link: Link) -> None:
        assert self._tls is not None and link.channel is not None and link.channel.certificate is not None
        if reason := self._tls.rejection_reason(link.channel.certificate, ""):
            self._end(link, reason)
        else:
            link.send(self._probe)

    def link_received(self, link: Link, frame: Frame) -> None:
        # The other end sends its Hello on every connection.
        if isinstance(frame, ProbeResponse):
            self._end(link, frame)
        elif isinstance(frame, Rejection):
            self._end(link, f"it rejected this node: {frame.reason}")

    def link_failed(self, link: Link, error: Exception) -> None:
        by_peer = isinstance(error, TlsFailed) and error.by_peer
        self._end(link, f"it rejected this node: {error}" if by_peer else str(error))

    def link_closed(self, link: Link) -> None:
        self._end(link, SILENT)

    def _end(self, link: Link, result: ProbeResponse | str) -> None:
        if not self.result.done():
            self.result.set_result(printable(result) if isinstance(result, str) else result)
        link.abort()
