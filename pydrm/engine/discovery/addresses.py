"""Resolves `discover` to the addresses of the replicas, and determines this replica's own address."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

from pydrm.engine.config import EngineConfig
from pydrm.engine.runtime.host import Host
from pydrm.system.address import is_wildcard, split_address
from pydrm.system.dns import Address, numeric_host

_LOOKUP_TIMEOUT_S = 3.0


class Addresses:
    """
    Runs on the engine's loop.

    Attributes:
        problem: Why the last lookup returned no address, or "".
    """

    def __init__(self, config: EngineConfig, host: Host) -> None:
        self.problem = ""
        self._config = config
        self._host = host
        self._family = socket.AF_INET

    async def own(self) -> tuple[str, str] | None:
        """
        Return the addresses to bind and to advertise, or None until `discover` resolves.

        By default both are the local address that has a route to the other replicas.
        """
        bind, advertise = self._config.bind, self._config.advertise
        port = split_address(bind or advertise or self._config.discover[0])[1]
        if not advertise:
            found = [one for one in await self._resolve() if not bind or one[0] == _family_of(bind)]
            local = next(filter(None, map(_local_host, found)), "")
            if not local:
                self.problem = self.problem or "no route to the addresses of `discover`: set bind and advertise"
                return None
            advertise = _joined(local, port)
            bind = bind or advertise
        bind = bind or _joined("::" if _family_of(advertise) == socket.AF_INET6 else "0.0.0.0", port)
        self._family = _family_of(advertise if is_wildcard(bind) else bind)
        return bind, advertise

    async def listed(self) -> tuple[str, ...]:
        """Return the current addresses. A dual-stack name lists each replica twice, so only one family is used."""
        found = await self._resolve()
        usable = [one for one in found if one[0] == self._family] or found
        return tuple(sorted({_joined(numeric_host(one), one[1][1]) for one in usable}))

    async def _resolve(self) -> list[Address]:
        names = self._config.discover
        found = [one for each in await asyncio.gather(*map(self._look_up, names)) for one in each]
        hint = "It must list all replicas, including those that are not ready"
        self.problem = "" if found else f"`discover` has no address: {', '.join(names)}. {hint}"
        return found

    async def _look_up(self, name: str) -> list[Address]:
        with suppress(OSError, UnicodeError):
            async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                return await self._host.resolve(*split_address(name))
        return []


def _local_host(address: Address) -> str:
    """Return the source address for packets to *address*, or "". Connecting a UDP socket sends nothing."""
    with suppress(OSError), socket.socket(address[0], socket.SOCK_DGRAM) as probe:
        probe.connect(address[1])
        return str(probe.getsockname()[0])
    return ""


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if address.startswith("[") else socket.AF_INET


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
