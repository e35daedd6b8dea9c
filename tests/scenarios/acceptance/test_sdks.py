"""
python-socketio, aiomqtt, psycopg and plain TCP on three nodes, through a planned move, lost quorum and a blocked loop.

The Socket.IO and TCP servers record their connections, PostgreSQL lists its listeners, and every message that mosquitto
accepted must arrive.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiomqtt
import psycopg
import pytest
import socketio
from aiohttp import web

from pydrm.client.client import Client
from pydrm.testing.processes import ProcessCluster
from tests.scenarios.acceptance.scenario import with_app
from tests.support.servers import mosquitto, postgres
from tests.support.waiting import PATIENCE_S

GUARDED = ("prices", "lines", "sensors", "orders")


class Cluster(ProcessCluster):
    def settings(self, name: str) -> dict[str, Any]:
        return super().settings(name) | {"stall_timeout": 6.0}


class ThirdParties:
    """
    Attributes:
        connected: The token of each open connection, by resource.
        overlaps: The resources that got a connection while one with another token was open.
        published: The last number that the broker has accepted.
    """

    def __init__(self, dsn: str) -> None:
        self.connected: dict[str, dict[object, int]] = {"prices": {}, "unguarded": {}, "lines": {}}
        self.overlaps: list[str] = []
        self.published = 0
        self._dsn = dsn
        self._servers: list[socketio.AsyncServer] = []

    def _connect(self, resource: str, key: object, token: int) -> None:
        if set(self.connected[resource].values()) - {token}:
            self.overlaps.append(resource)
        self.connected[resource][key] = token

    @contextlib.asynccontextmanager
    async def socketio(self, resource: str) -> AsyncIterator[int]:
        server, app = socketio.AsyncServer(async_mode="aiohttp"), web.Application()
        server.attach(app)
        server.on("connect", lambda sid, environ, auth: self._connect(resource, sid, auth["token"]))
        server.on("disconnect", lambda sid, reason: self.connected[resource].pop(sid))
        self._servers.append(server)
        runner = web.AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        try:
            yield runner.addresses[0][1]
        finally:
            await runner.cleanup()

    async def lines(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            if greeting := await reader.readline():
                self._connect("lines", writer, int(greeting.split()[1]))
                try:
                    # The example expects a line now and then.
                    while not reader.at_eof():
                        writer.write(b"still here\n")
                        with contextlib.suppress(TimeoutError):
                            await asyncio.wait_for(reader.read(), 10)
                finally:
                    del self.connected["lines"][writer]

    async def publish(self, broker_port: int) -> None:
        async with aiomqtt.Client("127.0.0.1", broker_port) as client:
            while True:
                await client.publish("sensors/attic", self.published + 1, qos=1)
                self.published += 1
                for server in self._servers:
                    await server.emit("price", self.published)
                await asyncio.sleep(0.1)

    def counts(self) -> set[int]:
        """Return the numbers of connections that the resources have, except for MQTT, where the broker allows one."""
        with psycopg.connect(self._dsn) as database:
            listeners = database.execute("SELECT 1 FROM pg_stat_activity WHERE query LIKE 'LISTEN%'").fetchall()
        return {len(listeners), *map(len, self.connected.values())}


class Scenario:
    def __init__(self, cluster: Cluster, parties: ThirdParties, directory: Path) -> None:
        self.cluster, self.parties, self.directory = cluster, parties, directory

    async def until(self, condition: Callable[[], object]) -> None:
        deadline = asyncio.get_running_loop().time() + PATIENCE_S
        while not await asyncio.to_thread(condition):
            assert asyncio.get_running_loop().time() < deadline, f"{self.parties.connected}\n{self.cluster.log_tails()}"
            await asyncio.sleep(0.2)

    def client(self, node: str) -> Client:
        return Client(self.cluster[node].admin, timeout=PATIENCE_S)

    def holders(self, node: str) -> dict[str, str]:
        return {row["id"]: row["holder"] for row in self.client(node).resources() if row["state"] == "open"}

    def numbers(self, prefix: str) -> set[int]:
        words = [line.split() for line in (self.directory / "received").read_text().splitlines()]
        return {int(line[1]) for line in words if line[0] == prefix}

    async def move(self, node: str, *resources: str) -> None:
        for resource in resources:
            await asyncio.to_thread(self.client(node).move, resource, node)
        await self.until(lambda: {self.holders(node).get(resource) for resource in resources} == {node})

    async def verify(self) -> None:
        """Each resource has one connection and receives messages, none was lost, and no process has exited."""
        await self.until(lambda: self.parties.counts() == {1})
        last = self.parties.published + 1
        await self.until(lambda: self.numbers("sensors/attic") >= set(range(1, last + 1)))
        await self.until(lambda: max(self.numbers("price"), default=0) >= last)
        assert self.parties.overlaps == []
        assert list(self.cluster.running()) == ["a", "b", "c"], self.cluster.log_tails()

    async def run(self, broker_port: int) -> None:
        cluster = self.cluster
        await self.until(lambda: len(self.holders("a")) == len(GUARDED) + 1)
        publishing = asyncio.create_task(self.parties.publish(broker_port))
        try:
            for node in "ba":
                await self.move(node, *GUARDED, "unguarded")
                await self.verify()

            for node in "bc":
                cluster[node].freeze()
            await self.until(lambda: self.parties.counts() == {0} and "lease lost" in cluster["a"].log())
            for node in "bc":
                cluster[node].thaw()
            await self.verify()
            assert "closing 1 unguarded handlers" in cluster["a"].log()

            await self.move("a", *GUARDED)
            await self.move("b", "unguarded")
            os.kill(cluster["a"].pid, signal.SIGUSR1)
            await self.until(lambda: {self.holders("b").get(resource) for resource in GUARDED} <= {"b", "c"})
            await self.verify()
            (self.directory / "unblock").touch()
            await asyncio.to_thread(cluster.wait_ready, timeout_s=PATIENCE_S)
            await self.verify()
        finally:
            publishing.cancel()


def test_sdks_keep_one_connection_through_moves_quorum_loss_and_a_blocked_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(broker_port: int, dsn: str) -> None:
        parties = ThirdParties(dsn)
        async with (
            parties.socketio("prices") as port,
            parties.socketio("unguarded") as other_port,
            await asyncio.start_server(parties.lines, "127.0.0.1", 0) as lines,
        ):
            monkeypatch.setenv("SDK_DIRECTORY", str(tmp_path))
            monkeypatch.setenv("SDK_PORT", str(port))
            resources = [
                {"id": "prices", "kind": "prices", "url": f"http://127.0.0.1:{port}"},
                {"id": "unguarded", "kind": "unguarded", "url": f"http://127.0.0.1:{other_port}"},
                {"id": "lines", "kind": "lines", "host": "127.0.0.1", "port": lines.sockets[0].getsockname()[1]},
                {"id": "sensors", "kind": "mqtt", "host": "127.0.0.1", "port": broker_port, "topic": "sensors/#"},
                {"id": "orders", "kind": "postgres_listen", "dsn": dsn},
            ]
            program = with_app("tests.scenarios.acceptance.sdk_app:set_up")
            with Cluster(
                "abc", resources=resources, lease_ttl_s=9.0, directory=tmp_path, program=program, even_after_s=3600
            ) as cluster:
                cluster.start()
                await asyncio.to_thread(cluster.wait_ready, timeout_s=PATIENCE_S)
                await Scenario(cluster, parties, tmp_path).run(broker_port)

    with mosquitto(tmp_path) as broker, postgres(tmp_path) as server:
        asyncio.run(main(broker.port, f"host=127.0.0.1 port={server.port} user=postgres dbname=postgres"))
