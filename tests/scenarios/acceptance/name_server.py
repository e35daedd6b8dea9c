"""
A DNS server for one name, with a cache like that of a cluster's DNS, and a stub resolver that asks it.

The system's resolver cannot be pointed at another port, so the nodes replace `socket.getaddrinfo` for this name.
"""

import socket
import struct
import threading
import time
from collections.abc import Callable
from socketserver import BaseRequestHandler, UDPServer

NAME = "replicas.test"
CACHE_S = 30.0

_QUESTION = b"\x08replicas\x04test\x00" + struct.pack("!HH", 1, 1)  # type A, class IN (RFC 1035, section 4.1.2)
_HEADER = struct.Struct("!6H")
_RECORD = struct.Struct("!HHHIH4s")


class NameServer(UDPServer):
    """Responds with the result of *addresses*, which it keeps for `CACHE_S`."""

    def __init__(self, addresses: Callable[[], list[str]]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self._addresses = addresses
        self.expire()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def expire(self) -> None:
        """Act as if `CACHE_S` had passed."""
        self._cached: tuple[float, list[str]] = (float("-inf"), [])

    def cached(self) -> list[str]:
        if time.monotonic() >= self._cached[0] + CACHE_S:
            self._cached = (time.monotonic(), self._addresses())
        return self._cached[1]

    def __exit__(self, *error: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseRequestHandler):
    def handle(self) -> None:
        query, sock = self.request
        records = [_RECORD.pack(0xC00C, 1, 1, int(CACHE_S), 4, socket.inet_aton(ip)) for ip in self.server.cached()]
        header = _HEADER.pack(_HEADER.unpack_from(query)[0], 0x8180, 1, len(records), 0, 0)
        sock.sendto(b"".join([header, _QUESTION, *records]), self.client_address)


def use(port: int) -> None:
    """Resolve `NAME` through the server at *port* in this process."""
    system = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if host != NAME:
            return system(host, *arguments, **options)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(2.0)
            sock.sendto(_HEADER.pack(1, 0x0100, 1, 0, 0, 0) + _QUESTION, ("127.0.0.1", port))
            records = sock.recv(4096)[_HEADER.size + len(_QUESTION) :]
        ips = [socket.inet_ntoa(record[-1]) for record in _RECORD.iter_unpack(records)]
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, 0)) for ip in ips]

    socket.getaddrinfo = getaddrinfo
