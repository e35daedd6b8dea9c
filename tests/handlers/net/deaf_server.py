"""A server that stops reading, so that data stays unsent."""

import contextlib
import fcntl
import socket
import sys
import termios
from collections.abc import Awaitable, Callable

from websockets.server import ServerProtocol

from tests.handlers.self_signed import SelfSigned
from tests.support.waiting import PATIENCE_S

RunScenario = Callable[[Callable[[], Awaitable[None]]], None]


class Deaf:
    """A server for one connection, which reads nothing after the handshakes."""

    def __init__(self, signed: SelfSigned | None) -> None:
        self._signed = signed
        self.tls_ca = str(signed.certificate) if signed else ""
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.listener.settimeout(PATIENCE_S)
        self.address = self.listener.getsockname()
        self.sock: socket.socket | None = None

    def url(self, scheme: str) -> str:
        return f"{scheme}{'s' if self._signed else ''}://127.0.0.1:{self.address[1]}/"

    def accept(self, *, websocket: bool = False) -> None:
        sock = self.listener.accept()[0]
        sock.settimeout(PATIENCE_S)
        self.sock = sock = self._signed.context().wrap_socket(sock, server_side=True) if self._signed else sock
        if websocket:
            protocol = ServerProtocol()
            while not (requests := protocol.events_received()):
                protocol.receive_data(sock.recv(4096))
            protocol.send_response(protocol.accept(requests[0]))
            sock.sendall(b"".join(protocol.data_to_send()))

    def late_bytes(self) -> int:
        """Read to EOF below TLS. Return how many bytes arrived beyond those already received."""
        had = int.from_bytes(fcntl.ioctl(self.sock.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
        assert had > 0, "nothing was being sent"
        got = 0
        with socket.fromfd(self.sock.fileno(), socket.AF_INET, socket.SOCK_STREAM) as raw:
            raw.settimeout(PATIENCE_S)
            with contextlib.suppress(ConnectionResetError):
                while data := raw.recv(65536):
                    got += len(data)
        return max(got - had, 0)
