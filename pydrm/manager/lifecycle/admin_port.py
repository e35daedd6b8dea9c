"""`AdminPort`: the admin API of a manager that opens it by itself, from its start until it was stopped."""

from __future__ import annotations

import asyncio

from pydrm.admin import AdminServer
from pydrm.admin.server import Manager
from pydrm.config.config import Config
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.manager.admin_port")


class AdminPort:
    """Stays open when the node ends by itself: its probes say so."""

    def __init__(self, manager: Manager, config: Config) -> None:
        self._server = AdminServer.of(manager, config)
        self._starting: asyncio.Task[None] | None = None

    def open(self) -> None:
        """
        Listen, and answer soon, while the node joins. Idempotent.

        Raises:
            ConfigurationError: The address cannot be bound, or a file for tokens or TLS cannot be used.
        """
        self._server.listen()
        if self._starting is None:
            self._starting = asyncio.create_task(self._start(), name="pydrm admin")

    async def _start(self) -> None:
        await self._server.start()
        _log.info("the admin API is at %s", self._server.url, extra=event("admin.listening"))

    async def close(self) -> None:
        """Return when the open requests are answered, or after a second. Idempotent."""
        starting, self._starting = self._starting, None
        if starting is not None:
            starting.cancel()
            await asyncio.wait({starting})
        await self._server.stop()
