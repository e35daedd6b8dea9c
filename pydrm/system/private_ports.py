"""
The ports of this process that a resource must never connect to: those of admin APIs without authentication.

Such an API trusts every local client. A definition can send any request, so whoever chooses its URL, such as the author
of a list, could otherwise read and change the cluster.
"""

import socket
from ipaddress import IPv6Address, ip_address
from weakref import WeakKeyDictionary

_ports: WeakKeyDictionary[socket.socket, int] = WeakKeyDictionary()


def keep_from_resources(listener: socket.socket) -> None:
    """Forbid the port of *listener*, which is bound to loopback, until that is closed."""
    _ports[listener] = listener.getsockname()[1]


def is_private_port(host: str, port: int) -> bool:
    """Return whether a connection to the IP address *host* and to *port* could reach such a listener."""
    if not any(own == port and listener.fileno() >= 0 for listener, own in _ports.copy().items()):
        return False
    address = ip_address(host)
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    # A connection to 0.0.0.0 reaches loopback too.
    return address.is_loopback or address.is_unspecified
