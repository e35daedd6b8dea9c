"""
`RedisAddress`: a Redis server, and the credentials for it. Resources with equal addresses share a connection. Pure.
"""

from __future__ import annotations

from urllib.parse import unquote

import attrs

from pydrm.handlers.fields.reader import FieldReader, template, url
from pydrm.handlers.net.urls import ascii_host

MAY_HOLD_SECRETS = ("url", "username", "password")


@attrs.frozen
class RedisAddress:
    """`str(address)` is for logs and errors, and has no credentials."""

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

        The url is `redis[s]://[user[:password]@]host[:port][/database]`. The fields take precedence over it.
        """
        _, parts = read.field("url", url("redis", "rediss"))
        database = parts.path.strip("/")
        if database and not (database.isascii() and database.isdigit() and len(database) < 6):
            raise read.wrong("url", f"must end with the number of a database, or without a path, not {database!r}")
        try:
            host = ascii_host(parts.hostname or "")
        except ValueError as error:
            raise read.wrong("url", f"has a host that cannot be one: {error}") from None
        return cls(
            host=host,
            port=parts.port or 6379,
            secure=parts.scheme == "rediss",
            database=int(database or 0),
            username=read.field("username", template(unquote(parts.username or ""))),
            password=read.field("password", template(unquote(parts.password or ""))),
        )

    def __str__(self) -> str:
        return f"Redis at {self.host}:{self.port}"
