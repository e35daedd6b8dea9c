"""
The address of a Redis server, and the errors that it can cause. Resources with equal addresses share a connection.

All errors are Temporary, so the agent retries. This module is separate from `link` so that it can be imported without
the redis package.
"""

from __future__ import annotations

import asyncio
from importlib.util import find_spec
from urllib.parse import unquote

import attrs

from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import FieldReader, template, url
from pydrm.handlers.fields.table import strict
from pydrm.handlers.net.urls import ascii_host

MAY_HOLD_SECRETS = ("url", "username", "password")

# Rows for the field tables of both Redis kinds.
ADDRESS_FIELDS = {
    "url": strict(url("redis", "rediss")),
    "username": strict(template("")),
    "password": strict(template("")),
}


@attrs.frozen
class RedisAddress:
    """A Redis server and its credentials. `str(address)` omits the credentials and is safe to log."""

    host: str
    port: int
    secure: bool
    database: int
    username: str = attrs.field(repr=False)
    password: str = attrs.field(repr=False)

    @classmethod
    def of(cls, read: FieldReader) -> RedisAddress:
        """
        Read the fields `url`, `username` and `password`. Raises InvalidResource.

        The URL is `redis[s]://[user[:password]@]host[:port][/database]`. The other two fields take precedence over it.
        """
        (_, parts), username, password = (read.field(name, row.read) for name, row in ADDRESS_FIELDS.items())
        # Errors must not quote any part of the URL, which may be a secret.
        database = parts.path.strip("/")
        if database and not (database.isascii() and database.isdigit() and len(database) < 6):
            raise read.wrong(
                "url", "must have a database number as its path, or no path; percent-encode any / in a password"
            )
        try:
            host = ascii_host(parts.hostname or "")
        except ValueError:
            raise read.wrong("url", "has an invalid host") from None
        return cls(
            host=host,
            port=parts.port or 6379,
            secure=parts.scheme == "rediss",
            database=int(database or 0),
            username=unquote(parts.username or "") if read.resource.get("username") is None else username,
            password=unquote(parts.password or "") if read.resource.get("password") is None else password,
        )

    def __str__(self) -> str:
        return f"Redis at {self.host}:{self.port}"


MISSING = "requires the redis package: pip install pydrm[redis]"


class ConnectionLost(Temporary):
    """
    The connection to the server failed or was lost.

    Attributes:
        sooner: Completes when another resource has reconnected to the server, so that the agent can retry early.
    """

    sooner: asyncio.Future[None] | None = None


class CommandRefused(Temporary):
    """The server replied with an error."""


class Moved(CommandRefused):
    """
    The key is on another node of the Redis cluster.

    Attributes:
        host, port: The address of that node; *host* is "" if it is the same host.
    """

    def __init__(self, host: str, port: int) -> None:
        super().__init__(f"the key is on another Redis Cluster node, {host or 'the same host'}:{port}")
        self.host = host
        self.port = port


def is_installed() -> bool:
    return find_spec("redis") is not None
