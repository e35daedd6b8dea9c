"""
`address_problem`: decides which addresses a webhook may be sent to.

A webhook URL may come from a customer of the application, whose DNS can return any address. Without a check, it could
reach hosts in the node's own network that trust all local clients (OWASP, "Server-Side Request Forgery Prevention"). So
connections are restricted to public addresses and to networks that the definition allows.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

Network = IPv4Network | IPv6Network

# Multicast, and the networks that IANA's special-purpose registries (RFC 6890) list as not globally reachable. Python's
# `is_global` is not used because its results differ between patch releases.
_SPECIAL_IPV4 = [
    IPv4Network(network)
    for network in (
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "224.0.0.0/3",
    )
]
_PUBLIC_IPV4 = (IPv4Address("192.0.0.9"), IPv4Address("192.0.0.10"))

# All other IPv6 addresses are unassigned or private.
_PUBLIC_IPV6 = IPv6Network("2000::/3")
_SPECIAL_IPV6 = [IPv6Network(network) for network in ("2001::/23", "2001:db8::/32", "2002::/16", "3fff::/20")]

# RFC 6052, section 2.1: a translator connects to the IPv4 address in the last 32 bits.
_NAT64 = IPv6Network("64:ff9b::/96")

# RFC 4291, section 2.5.5.1: deprecated, but some systems still support it.
_COMPATIBLE = IPv6Network("::/96")


def network_of(text: str) -> Network:
    """Parse a network such as "10.1.0.0/16". Raises ValueError."""
    return ip_network(text, strict=False)


def address_problem(text: str, allowed: Iterable[Network]) -> str:
    """
    Return why connecting to the address *text* is forbidden, or "" if it is allowed.

    If an IPv6 address embeds an IPv4 address, the IPv4 address is checked.
    """
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return f"{text} is not an address"
    meant = _embedded_ipv4(address)
    if any(meant in network or address in network for network in allowed):
        return ""
    shown = f"{address}" if meant == address else f"{address}, which stands for {meant},"
    if not _is_public(meant):
        return f"{shown} is not a public address"
    return ""


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv4Address):
        return address in _PUBLIC_IPV4 or not any(address in network for network in _SPECIAL_IPV4)
    return address in _PUBLIC_IPV6 and not any(address in network for network in _SPECIAL_IPV6)


def _embedded_ipv4(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address embedded in *address*, or *address* itself if there is none."""
    if isinstance(address, IPv4Address):
        return address
    if address.ipv4_mapped is not None:
        return address.ipv4_mapped
    if address.sixtofour is not None:
        return address.sixtofour
    if address.teredo is not None:
        return address.teredo[1]
    if address in _NAT64 or (address in _COMPATIBLE and int(address) > 1):
        return IPv4Address(int(address) & 0xFFFFFFFF)
    return address
