"""A TLS connection to Redis that is cancelled at any step leaves the event loop usable."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from pydrm.handlers.redis import connection
from tests.handlers.self_signed import SelfSigned


def test_cancelled_handshake_leaves_no_descriptor_registered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    signed = SelfSigned(tmp_path / "server")
    context = ssl.create_default_context(cafile=signed.certificate)
    monkeypatch.setattr(connection, "_tls", Mock(of=AsyncMock(return_value=context)))
    address = Mock(host="127.0.0.1", port=1, database=0, username="", password="", route=Mock(tls_files={}))

    async def cancel_after(steps: int) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.closing(await loop.create_server(asyncio.Protocol, "127.0.0.1", ssl=signed.context())) as at:
            sock = socket.create_connection(at.sockets[0].getsockname())
            number = sock.fileno()
            monkeypatch.setattr(connection, "dial", AsyncMock(return_value=sock))
            link = connection.GuardedConnection(address, Mock(), timeout_s=10, shared=False)
            connecting = asyncio.create_task(link._connect())
            for _ in range(steps):
                await asyncio.sleep(0)
            connecting.cancel()
            await asyncio.wait({connecting})
            await link.abort()
            await asyncio.sleep(0.02)
            if sock.fileno() == -1:
                assert not loop.remove_reader(number)

    for steps in range(1, 15):
        asyncio.run(cancel_after(steps))
