"""`LocalServer`: the admin API of a node at a Unix socket, for other processes of the same user."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import socket
from pathlib import Path
from typing import TYPE_CHECKING

from pydrm.admin.server import Manager
from pydrm.errors import ConfigurationError
from pydrm.system.forks import keep_from_children
from pydrm.system.unix_socket import listening

if TYPE_CHECKING:
    from aiohttp import web

__all__ = ["LocalServer"]

_SHUTDOWN_TIMEOUT_S = 1.0


class LocalServer:
    """
    Asks for no token: the directory of the socket decides who may connect.

    Args:
        path: That of the socket. Its directory must exist.
    """

    def __init__(self, manager: Manager, path: Path) -> None:
        self._manager = manager
        self._path = path
        self._socket: socket.socket | None = None
        self._runner: web.AppRunner | None = None
        self._starting: asyncio.Task[None] | None = None

    def open(self) -> None:
        """
        Listen, and answer soon.

        Raises:
            ConfigurationError: There can be no socket at the path.
        """
        try:
            self._socket = listening(self._path)
        except OSError as error:
            raise ConfigurationError(f"cannot listen at {self._path}: {error}", field="data_dir") from error
        keep_from_children(self._socket.fileno())
        self._starting = asyncio.create_task(self._start(self._socket), name="pydrm admin for other workers")

    async def _start(self, listener: socket.socket) -> None:
        # In a thread, because it takes some tenths of a second.
        routes = await asyncio.to_thread(importlib.import_module, "pydrm.admin.routes")
        application = routes.application(self._manager, own_host="localhost")
        self._runner = await routes.serve(application, listener, shutdown_timeout_s=_SHUTDOWN_TIMEOUT_S)

    async def close(self) -> None:
        """Return when the open requests are answered, or after a second. Idempotent."""
        starting, self._starting = self._starting, None
        if starting is not None:
            starting.cancel()
            await asyncio.wait({starting})
        runner, self._runner = self._runner, None
        if runner is not None:
            await runner.cleanup()
        listener, self._socket = self._socket, None
        if listener is not None:
            listener.close()
            with contextlib.suppress(OSError):
                self._path.unlink()
