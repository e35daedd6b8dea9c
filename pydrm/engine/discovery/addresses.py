"""Resolves `discover` to the addresses of the replicas, and determines this replica's own address."""

import asyncio
import socket
from contextlib import suppress
from typing import NamedTuple

from pydrm.engine.config import EngineConfig
from pydrm.engine.runtime.host import Host
from pydrm.system.address import is_loopback, is_wildcard, split_address
from pydrm.system.dns import Address, numeric_host

# glibc waits 5 s for each name server that is down, and uses up to three (resolv.conf(5)).
_LOOKUP_TIMEOUT_S = 12.0


class Listing(NamedTuple):
    """
    The addresses that `discover` resolves to.

    Attributes:
        addresses: Those in the families that this replica listens on.
        optional: The others. Replicas with the same settings do not listen there, so their silence means nothing.
        problem: Why a name has no address, or "".
    """

    addresses: tuple[str, ...]
    optional: tuple[str, ...]
    problem: str


class Addresses:
    """
    Runs on the engine's loop.

    Attributes:
        problem: Why the last lookup returned no usable address, or "".
    """

    def __init__(self, config: EngineConfig, host: Host) -> None:
        self.problem = ""
        self._config = config
        self._host = host
        self._families = {socket.AF_INET}
        self._advertise = ""

    async def own(self) -> tuple[tuple[str, ...], str] | None:
        """
        Return the addresses to bind and the one to advertise, or None until `discover` resolves.

        By default this replica listens on the local address of each family that has a route to the other replicas.
        """
        bind, advertise = self._config.bind, self._config.advertise
        port = split_address(bind or advertise or self._config.discover[0])[1]
        if advertise:
            binds = [bind or _joined("::" if _family_of(advertise) == socket.AF_INET6 else "0.0.0.0", port)]
        elif local := [_joined(host, port) for host in await self._local_hosts()]:
            binds, advertise = [bind] if bind else local, local[0]
        else:
            return None
        self._families = {_family_of(advertise if is_wildcard(one) else one) for one in binds}
        self._advertise = advertise
        return tuple(binds), advertise

    async def listed(self) -> Listing:
        """Return the current addresses. A dual-stack name lists each replica twice."""
        found, problem = await self._resolve()
        addresses = sorted({self._address_of(one) for one in found})
        usable = [one for one in addresses if one == self._advertise or _family_of(one) in self._families] or addresses
        return Listing(tuple(usable), tuple(one for one in addresses if one not in usable), problem)

    async def _local_hosts(self) -> list[str]:
        bind, security = self._config.bind, self._config.security
        found, problem = await self._resolve()
        found = [one for one in found if not bind or one[0] == _family_of(bind)]
        remote = [one for one in found if not is_loopback(_text_of(one))]
        if problem and not remote and (security.tls or security.insecure):
            self.problem = problem  # only this machine's own name has resolved so far
            return []
        hosts: dict[socket.AddressFamily, str] = {}
        for address in remote or found[:1]:
            hosts[address[0]] = hosts.get(address[0]) or _local_host(address)
        if not any(hosts.values()):
            self.problem = self.problem or "no route to the addresses of `discover`: set bind and advertise"
        return [host for host in hosts.values() if host]

    def _address_of(self, found: Address) -> str:
        """Debian and Ubuntu resolve a machine's own name to 127.0.1.1, so a loopback address may mean this replica."""
        address, own = _text_of(found), self._advertise
        is_me = is_loopback(address) and not is_loopback(own) and found[1][1] == split_address(own)[1]
        return own if is_me else address

    async def _resolve(self) -> tuple[list[Address], str]:
        results = await asyncio.gather(*map(self._look_up, self._config.discover))
        found = [one for result in results if not isinstance(result, str) for one in result]
        problem = next((result for result in results if isinstance(result, str)), "")
        self.problem = "" if found else problem
        return found, problem

    async def _look_up(self, name: str) -> list[Address] | str:
        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                found = await self._host.resolve(*split_address(name))
        except (OSError, UnicodeError) as error:
            if isinstance(error, TimeoutError) or getattr(error, "errno", 0) == socket.EAI_AGAIN:
                return f"the DNS lookup of {name} timed out or failed temporarily; check the name servers"
            found = []
        return found or f"`discover` has no address for {name}. It must list all replicas, ready or not"


def _local_host(address: Address) -> str:
    """Return the source address for packets to *address*, or "". Connecting a UDP socket sends nothing."""
    with suppress(OSError), socket.socket(address[0], socket.SOCK_DGRAM) as probe:
        probe.connect(address[1])
        return str(probe.getsockname()[0])
    return ""


def _text_of(address: Address) -> str:
    return _joined(numeric_host(address), address[1][1])


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if address.startswith("[") else socket.AF_INET


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
