"""`silence`: an address that never responds, like a broken IPv6 route."""

import contextlib
import socket
import time
from collections.abc import Iterator

__all__ = ["silence"]


@contextlib.contextmanager
def silence(host: str, port: int) -> Iterator[None]:
    """A listener whose queue is full, so that the kernel answers no further connection."""
    with contextlib.ExitStack() as closing:
        full = closing.enter_context(socket.socket())
        full.bind((host, port))
        full.listen(0)
        for _ in range(4):
            client = closing.enter_context(socket.socket())
            client.setblocking(False)
            client.connect_ex((host, port))
        time.sleep(0.05)
        yield
