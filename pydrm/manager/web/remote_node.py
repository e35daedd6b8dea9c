"""
`RemoteNode`: the node of a web server, as its other workers have it; see `pydrm.manager.web.workers`.

A manager in such a worker passes its calls on. If `Client` has a method of that name, that one is called.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

from pydrm.client.client import Client
from pydrm.client.connection import Address, Credentials, HttpConnection, HttpRequest
from pydrm.errors import Unavailable
from pydrm.monitoring.probes import ProbeAnswer
from pydrm.results import AssignmentView, HistoryEntry
from pydrm.text.timeouts import seconds_of

# A call may wait for the cluster, and must not keep other calls waiting.
_THREADS = 32

# Readings are not async, so the event loop waits for them.
_READING_TIMEOUT_S = 1.0

_AGAIN_S = 0.1

_READINGS = ("history",)


class RemoteNode:
    def __init__(self, socket: Path) -> None:
        address = f"unix:{socket}"
        self._address = Address.read(address)
        self._client = Client([address])
        self._reader = Client([address], timeout=_READING_TIMEOUT_S)
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="pydrm-client")
        self._was_ready = False

    def has(self, part: str, name: str) -> bool:
        """Return whether the method *name* can be passed on. *part* is "", or an attribute of `ResourceManager`."""
        return hasattr(_part_of(self._client, part), name)

    async def call(self, part: str, name: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """
        Call a method of the node.

        Raises:
            Unavailable: The node did not answer in time. While another worker becomes the node, this waits for it.
        """
        method = getattr(_part_of(self._client, part), name)
        # A hold exists only where its handler runs.
        options.pop("hold", None)
        deadline_s = time.monotonic() + seconds_of(options.get("timeout", 10))
        while True:
            call = partial(method, *arguments, **options)
            try:
                return await asyncio.get_running_loop().run_in_executor(self._threads, call)
            except Unavailable as error:
                # What only reads can be asked again, though the node may have got the request.
                if not (error.unsent or name in _READINGS) or time.monotonic() >= deadline_s:
                    raise
            await asyncio.sleep(_AGAIN_S)

    def read(self, part: str, name: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        """Call a method of the node that only reads. Raises Unavailable."""
        if name == "assignments":
            return [_view(row) for row in self._reader.resources()]
        method: Callable[..., Any] = getattr(_part_of(self._reader, part), name)
        return method(*arguments, **options)

    async def history(self, id: str | None, after: int | None) -> list[HistoryEntry]:
        """
        Return the history of the resource *id*, or of all, since the entry *after*. None: the newest entry alone.

        Raises:
            Unavailable: As for `call`.
        """
        if after is None:
            entries: list[HistoryEntry] = await self.call("", "history", (), {})
            return entries[-1:]
        found: list[HistoryEntry] = await self.call("", "history", (id,), {"after": after})
        return found

    async def probe(self, path: str) -> ProbeAnswer:
        """Return the node's answer to a probe. While another worker becomes the node, the last readiness counts."""
        try:
            status, body = await asyncio.get_running_loop().run_in_executor(self._threads, self._ask, path)
        except Unavailable as error:
            is_well = path == "/livez" or (path == "/readyz" and self._was_ready)
            return ProbeAnswer(HTTPStatus.OK if is_well else HTTPStatus.SERVICE_UNAVAILABLE, f"{error}\n")
        if path == "/readyz":
            self._was_ready = status == HTTPStatus.OK
        return ProbeAnswer(HTTPStatus(status), body.decode())

    def _ask(self, path: str) -> tuple[int, bytes]:
        connection = HttpConnection(self._address, Credentials(), timeout_s=_READING_TIMEOUT_S)
        connection.open()
        return connection.exchange(HttpRequest("GET", path), timeout_s=_READING_TIMEOUT_S, grace_s=0)

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)


def _part_of(client: Client, part: str) -> Any:
    return getattr(client, part) if part else client


def _view(row: Any) -> AssignmentView:
    names = ("state", "holder", "token", "detail", "next_try")
    return AssignmentView(row["id"], 0, *(row[name] for name in names))
