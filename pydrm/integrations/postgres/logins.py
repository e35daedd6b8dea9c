"""
Remembers why a pool can't open connections.

psycopg's pool connects in the background and only logs a failure, while its callers get a bare timeout. That error
becomes a resource's status, where an outage, a wrong password and a full pool would look the same.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

Configure = Callable[[psycopg.AsyncConnection[Any]], Awaitable[None]]


class Logins:
    """The attempts of one pool to open a connection and to prepare it with the app's *configure*."""

    def __init__(self, configure: Configure | None) -> None:
        self._configure = configure
        self._failure: str | None = None  # of the attempt that ended last
        self._in_progress = 0

    @property
    def problem(self) -> str | None:
        """Why the pool lacks connections, if it does. This is one line, without the password."""
        if self._failure is not None:
            return self._failure
        if self._in_progress > 0:
            return "none is free, and the server hasn't accepted a new one yet"
        return None

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Record the outcome of a block that connects."""
        self._in_progress += 1
        try:
            yield
        except psycopg.Error as error:
            self._failure = _cause_first(error)
            raise
        except Exception as error:
            self._failure = f"connecting raised {type(error).__name__}"
            raise
        finally:
            self._in_progress -= 1

    async def configure(self, connection: psycopg.AsyncConnection[Any]) -> None:
        """Finish an attempt that has connected."""
        self._in_progress += 1
        try:
            if self._configure is not None:
                await self._configure(connection)
        except Exception as error:
            # Its message could quote a secret, such as a key that it sets for the session.
            self._failure = f"`configure` raised {type(error).__name__}"
            raise
        else:
            self._failure = None
        finally:
            self._in_progress -= 1


def _cause_first(error: psycopg.Error) -> str:
    """Return the cause and then the server's address, because a status cuts off the end of a long error."""
    line = str(error).partition("\n")[0]  # further lines have hints and the other addresses
    _, _, rest = line.partition("connection to server ")
    address, _, cause = rest.partition(" failed: ")
    if not cause:
        return line
    return f"{cause.removeprefix('FATAL:').lstrip()} (server {address})"
