"""
The client side of SOCKS 5 (RFC 1928 and 1929), SOCKS 4 and SOCKS 4A.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Callable

from websockets.proxy import Proxy

from pydrm.handlers.net.dial import LookUp
from pydrm.system.dns import numeric_host

# RFC 1928, section 6.
_SOCKS5_ERRORS = {
    1: "general failure",
    2: "connection not allowed by ruleset",
    3: "network unreachable",
    4: "host unreachable",
    5: "connection refused",
    6: "TTL expired",
    7: "command not supported",
    8: "address type not supported",
}
_SOCKS4_GRANTED = 0x5A


async def socks_connect(
    proxy: Proxy, host: str, port: int, read: asyncio.StreamReader, write: Callable[[bytes], None], look_up: LookUp
) -> None:
    """
    Establish a tunnel through *proxy* to *host*.

    Args:
        read, write: The connection to the proxy.

    Raises:
        OSError: The proxy rejected the request, or does not support this protocol.
        EOFError: The proxy closed the connection.
    """
    if proxy.scheme in ("socks5", "socks4"):
        addresses = await look_up(host, port)
        usable = [found for found in addresses if proxy.scheme == "socks5" or found[0] is socket.AF_INET]
        if not usable:
            raise OSError(f"{host} has no IPv4 address, and SOCKS 4 needs one")
        host = numeric_host(usable[0])
    if proxy.scheme.startswith("socks5"):
        await _connect_5(proxy, host, port, read, write)
    else:
        await _connect_4(proxy, host, port, read, write)


async def _connect_5(
    proxy: Proxy, host: str, port: int, read: asyncio.StreamReader, write: Callable[[bytes], None]
) -> None:
    write(b"\x05\x01\x00" if proxy.username is None else b"\x05\x02\x00\x02")
    version, method = await read.readexactly(2)
    if version != 5 or method not in (0, 2):
        raise OSError(
            "the proxy requires an unsupported authentication method"
            if version == 5
            else "the proxy does not speak SOCKS 5"
        )
    if method == 2:
        write(b"\x01" + _with_length(proxy.username or "") + _with_length(proxy.password or ""))
        if (await read.readexactly(2))[1] != 0:
            raise OSError("the proxy rejected the username or password")
    write(b"\x05\x01\x00" + _address_5(host) + port.to_bytes(2))
    _, status, _, kind = await read.readexactly(4)
    if status:
        raise OSError(f"the proxy refused: {_SOCKS5_ERRORS.get(status, f'code {status}')}")
    # Skip the bound address and port, which precede the tunnelled data.
    length = {1: 4, 4: 16}.get(kind) or (await read.readexactly(1))[0]
    await read.readexactly(length + 2)


async def _connect_4(
    proxy: Proxy, host: str, port: int, read: asyncio.StreamReader, write: Callable[[bytes], None]
) -> None:
    address = _address(host)
    if isinstance(address, ipaddress.IPv6Address):
        raise OSError("SOCKS 4 does not support IPv6")
    # In SOCKS 4A, the invalid address 0.0.0.1 indicates that a hostname follows.
    packed, name = (address.packed, b"") if address is not None else (b"\0\0\0\1", host.encode("ascii") + b"\0")
    write(b"\x04\x01" + port.to_bytes(2) + packed + (proxy.username or "").encode() + b"\0" + name)
    response = await read.readexactly(8)
    if response[1] != _SOCKS4_GRANTED:
        raise OSError(f"the proxy refused: code {response[1]}")


def _address_5(host: str) -> bytes:
    address = _address(host)
    if address is None:
        return b"\x03" + _with_length(host)
    return (b"\x01" if address.version == 4 else b"\x04") + address.packed


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _with_length(text: str) -> bytes:
    data = text.encode()
    if not 0 < len(data) < 256:
        raise OSError("a SOCKS hostname, username or password must be 1 to 255 bytes long")
    return len(data).to_bytes(1) + data
