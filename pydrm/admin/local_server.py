"""Serves a node's admin API on a Unix socket, for other processes of the same user."""

import asyncio
import contextlib
import importlib
import socket
from pathlib import Path
from typing import TYPE_CHECKING

from pydrm.admin.requests.manager import Manager
from pydrm.errors import ConfigurationError
from pydrm.system.forks import keep_from_children
from pydrm.system.threads import to_thread
from pydrm.system.unix_socket import listening

if TYPE_CHECKING:
    from aiohttp import web

__all__ = ["LocalServer"]

_SHUTDOWN_TIMEOUT_S = 1.0
_LAST_REQUESTS_S = 0.05


class LocalServer:
    """
    An admin server without tokens: the permissions of the socket's directory control access.

    Args:
        path: The path of the socket. Its directory must exist.
    """

    def __init__(self, manager: Manager, path: Path) -> None:
        self._manager = manager
        self._path = path
        self._socket: socket.socket | None = None
        self._runner: web.AppRunner | None = None
        self._starting: asyncio.Task[None] | None = None

    def open(self) -> None:
        """
        Bind the socket, and start serving in the background.

        Raises:
            ConfigurationError: The socket cannot be created.
        """
        try:
            self._socket = listening(self._path)
        except OSError as error:
            raise ConfigurationError(f"cannot listen on {self._path}: {error}", field="data_dir") from error
        keep_from_children(self._socket.fileno())
        self._starting = asyncio.create_task(self._start(self._socket), name="pydrm admin for other workers")

    async def _start(self, listener: socket.socket) -> None:
        # Import in a thread, because it takes a few hundred milliseconds.
        routes = await to_thread(importlib.import_module, "pydrm.admin.application")
        application = routes.application(self._manager, own_host="localhost")
        self._runner = await routes.serve(application, listener, shutdown_timeout_s=_SHUTDOWN_TIMEOUT_S)

    async def close(self) -> None:
        """Stop the server, waiting up to a second for pending requests. Idempotent."""
        starting, self._starting = self._starting, None
        if starting is not None:
            starting.cancel()
            await asyncio.wait({starting})
        listener, self._socket = self._socket, None
        if listener is not None:
            with contextlib.suppress(OSError):
                self._path.unlink()
        runner, self._runner = self._runner, None
        if runner is not None:
            # A worker that has just connected needs a response, or it cannot know that it may repeat its call.
            await asyncio.sleep(_LAST_REQUESTS_S)
            await runner.cleanup()
        if listener is not None:
            listener.close()
