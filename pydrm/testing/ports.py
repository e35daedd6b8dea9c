"""
Reserve free loopback ports, and keep them reserved before and between the processes that use them.

On Linux, a reservation is a bound socket that does not listen and has SO_REUSEADDR set after binding. It blocks other
reservations, including those of other processes, but admits a listener that sets SO_REUSEADDR, as asyncio does. On
other platforms the port is only probed.

All ports are below the ephemeral ranges of Linux (32768) and macOS (49152), which outgoing connections use.
"""

import itertools
import os
import socket
import sys
from typing import Self

__all__ = ["Ports"]

FIRST, LAST = 20_000, 32_000


class Ports:
    """Context manager that keeps ports reserved until it is closed."""

    def __init__(self) -> None:
        self._reserved: list[socket.socket] = []
        # Each process starts at a different port to make collisions unlikely.
        self._candidates = itertools.chain(range(FIRST + os.getpid() * 37 % (LAST - FIRST), LAST), range(FIRST, LAST))

    def reserve(self) -> int:
        """
        Return a free port on 127.0.0.1.

        Raises:
            RuntimeError: No port is free.
        """
        for port in self._candidates:
            reservation = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
            try:
                reservation.bind(("127.0.0.1", port))
            except OSError:
                reservation.close()
                continue
            if sys.platform == "linux":
                reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self._reserved.append(reservation)
            else:
                reservation.close()
            return port
        raise RuntimeError(f"no free port on 127.0.0.1 from {FIRST} to {LAST}")

    def close(self) -> None:
        while self._reserved:
            self._reserved.pop().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
