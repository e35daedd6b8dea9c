"""
Parsing of host:port addresses, with IPv6 hosts in brackets (RFC 3986, section 3.2.2).

These functions don't resolve names or open connections.
"""

import ipaddress
import re

from pydrm.errors import ConfigurationError

_LABEL = r"[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST_NAME = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*")


def split_address(address: str) -> tuple[str, int]:
    """Split a validated address into (host, port), removing the brackets of an IPv6 host."""
    host, _, port = address.rpartition(":")
    return host.removeprefix("[").removesuffix("]"), int(port)


def checked_address(value: object, field: str, *, port_0: bool = False, wildcard: bool = False) -> str:
    """
    Check that *value* is host:port or [IPv6]:port, and return it with the host in lower case.

    Args:
        port_0: Allow port 0, which means any free port. Only valid for listening addresses.
        wildcard: Allow a host that means all interfaces. Only valid for listening addresses.

    Raises:
        ConfigurationError: *value* is not a valid address; the error names *field*.
    """
    if not isinstance(value, str):
        raise ConfigurationError(f"must be a string, host:port, not {value!r}", field=field)
    if "://" in value:
        raise ConfigurationError(
            f"must be host:port without {value.partition('://')[0]}://, not {value!r}", field=field
        )
    host, separator, port = value.rpartition(":")
    if not separator or not re.fullmatch(r"[0-9]{1,5}", port):
        raise ConfigurationError(f"must be host:port, not {value!r}", field=field)
    if not (0 if port_0 else 1) <= int(port) <= 65535:
        raise ConfigurationError(f"the port must be from 1 to 65535, not {port}", field=field)
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise ConfigurationError(f"an IPv6 address needs brackets, [::1]:7001, not {value!r}", field=field)
    if not _is_host(host):
        raise ConfigurationError(f"{host!r} is neither a host name nor an IP address", field=field)
    address = f"{host.lower()}:{int(port)}"
    if not wildcard and is_wildcard(address):
        raise ConfigurationError(f"no node can connect to {value}, which means every interface", field=field)
    return address


def is_wildcard(address: str) -> bool:
    """Return whether the host means all interfaces. Such an address is only valid for listening."""
    ip = _ip(split_address(address)[0])
    return ip is not None and ip.is_unspecified


def is_numeric(address: str) -> bool:
    """Return whether the host is an IP address and not a name."""
    return _ip(address.rpartition(":")[0]) is not None


def is_loopback(address: str) -> bool:
    """Return whether the host is a loopback address or "localhost", without resolving it."""
    host = split_address(address)[0]
    ip = _ip(host)
    return ip.is_loopback if ip is not None else host == "localhost"


def _is_host(host: str) -> bool:
    if host.startswith("["):
        return isinstance(_ip(host), ipaddress.IPv6Address)
    # A host of only digits and dots is never a name, so it must be a valid IPv4 address.
    if re.fullmatch(r"[0-9.]*", host):
        return isinstance(_ip(host), ipaddress.IPv4Address)
    # A final dot makes a name absolute, so that the resolver skips its search domains. The address keeps it.
    return _HOST_NAME.fullmatch(host.removesuffix(".")) is not None


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return None
