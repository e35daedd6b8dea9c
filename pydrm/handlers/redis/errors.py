"""
Errors of a Redis server or of the connection to it. Both are Temporary: the agent tries again.

Apart from `link`, so that these can be caught where the package redis is not installed.
"""

from __future__ import annotations

import asyncio
from importlib.util import find_spec

from pydrm.errors import Temporary

MISSING = "needs the package redis: pip install pydrm[redis]"


class ConnectionLost(Temporary):
    """
    There is no connection to the server, or it is lost.

    Attributes:
        sooner: Done when another resource has a connection to the server. The agent tries again then, if not before.
    """

    sooner: asyncio.Future[None] | None = None


class CommandRefused(Temporary):
    """The server answered with an error."""


class Moved(CommandRefused):
    """
    The key is on another node of the Redis cluster.

    Attributes:
        host, port: The address of that node; *host* is "" if it is the same host.
    """

    def __init__(self, host: str, port: int) -> None:
        super().__init__(f"another node of the Redis cluster has it, {host or 'the same host'}:{port}")
        self.host = host
        self.port = port


def is_installed() -> bool:
    return find_spec("redis") is not None
