"""`RedisLink` against a real redis-server."""

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from pydrm.handlers.redis.link import RedisLink
from pydrm.handlers.redis.server import RedisAddress
from tests.support.servers import redis_server
from tests.support.waiting import PATIENCE_S, assert_cancellable


@pytest.mark.costly
def test_cancellation_during_the_handshake_is_not_lost(tmp_path: Path) -> None:
    async def listen(port: int) -> None:
        context: Any = Mock()
        address = RedisAddress("127.0.0.1", port, secure=False, database=1, username="", password="")
        link = await RedisLink.open(address, context=context, timeout_s=PATIENCE_S)
        try:
            await link.read()
        finally:
            await link.close()

    with redis_server(tmp_path) as server:
        asyncio.run(assert_cancellable(lambda: listen(server.port)))


@pytest.mark.parametrize(
    "options",
    [("--rename-command", "CLIENT", ""), ("--user", "default", "on", "nopass", "+@all", "-client")],
    ids=["renamed", "denied"],
)
def test_client_name_is_skipped_if_the_server_blocks_it(options, tmp_path):
    async def ping(port):
        address = RedisAddress("127.0.0.1", port, secure=False, database=1, username="", password="", client_name="ann")
        link = await RedisLink.open(address, context=Mock(), timeout_s=PATIENCE_S)
        try:
            return await link.request("PING", timeout_s=PATIENCE_S)
        finally:
            await link.close()

    with redis_server(tmp_path, *options) as server:
        assert asyncio.run(ping(server.port)) == b"PONG"
