"""Both Redis kinds against real servers: with Sentinel, with TLS, with URL options, and when a definition changes."""

import asyncio
import contextlib
import hashlib
import json
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

from pydrm import RedisPubsub, RedisStream, ResourceManager
from pydrm.agent.handles.parts.lease import HoldLease
from pydrm.handlers.redis import sentinel as discovery
from tests.handlers.self_signed import SelfSigned
from tests.sources.build import detail, manager
from tests.support.servers import Server, redis_sentinel, redis_server
from tests.support.waiting import until


class App:
    """A node with the stream resource "s" and the pub/sub resource "p", and the numbers that they have delivered."""

    def __init__(self) -> None:
        self.drm: ResourceManager = manager()
        self.entries: list[int] = []
        self.messages: list[int] = []

        @self.drm.on_message("entry")
        async def entry(entry: Any) -> None:
            self.entries.append(int(entry.data["n"]))

        @self.drm.on_message("message")
        async def message(message: Any) -> None:
            self.messages.append(int(message.data))

    @contextlib.asynccontextmanager
    async def reading(self, url: str, **fields: Any) -> AsyncIterator[App]:
        async with self.drm:
            await self.drm.add(
                RedisStream("s", url=url, streams="orders", start="0", on_message="entry", **fields),
                RedisPubsub("p", url=url, channels="news", on_message="message", **fields),
            )
            yield self

    async def receives(self, server: Redis, number: int) -> None:
        """Send *number* to both resources through *server*, and wait until it has arrived."""
        server.xadd("orders", {"n": number})
        await until(lambda: server.pubsub_numsub("news")[0][1])
        server.publish("news", number)
        await until(lambda: number in self.entries and number in self.messages)


def url_of(server: Server) -> str:
    return f"redis://127.0.0.1:{server.port}"


@pytest.mark.costly
def test_both_kinds_follow_a_failover_through_guarded_sockets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    guarded: list[socket.socket] = []
    unguarded: list[Any] = []
    guard, connect = HoldLease.guard, socket.socket.connect

    def guarding(lease: HoldLease, sock: socket.socket, **options: Any) -> Any:
        guarded.append(sock)
        return guard(lease, sock, **options)

    def connecting(sock: socket.socket, to: Any) -> None:
        if not sock.getblocking() and sock.gettimeout() == 0 and sock not in guarded:
            unguarded.append(to)
        connect(sock, to)

    async def scenario(primary: Server, old: Redis, new: Redis, sentinel: Redis, url: str) -> None:
        async with App().reading(url) as app:
            await app.receives(old, 1)
            await until(lambda: new.xlen("orders") == 1 and sentinel.sentinel_slaves("Main"))
            await app.drm.pause("s")
            await until(lambda: not any(client["cmd"] == "xread" for client in old.client_list()))
            old.xadd("orders", {"n": 2})
            await until(lambda: new.xlen("orders") == 2)
            await app.drm.resume("s")

            sentinel.sentinel_set("Main", "down-after-milliseconds", 300)
            primary.kill()
            await until(lambda: new.role()[0] == b"master")
            await app.receives(new, 3)

        assert (app.entries[-3:], app.messages) == ([1, 2, 3], [1, 3])

    monkeypatch.setattr(HoldLease, "guard", guarding)
    monkeypatch.setattr(socket.socket, "connect", connecting)
    with (
        redis_server(tmp_path / "a", "--repl-diskless-sync-delay", "0") as primary,
        redis_server(tmp_path / "b", "--replicaof", "127.0.0.1", str(primary.port)) as replica,
        Redis(port=primary.port) as old,
        Redis(port=replica.port) as new,
    ):
        # Otherwise the Sentinel only learns of the replica after 10 seconds.
        asyncio.run(until(lambda: new.info("replication")["master_link_status"] == "up"))
        with redis_sentinel(tmp_path / "gone", primary) as gone:
            gone.kill()
        lines = ("requirepass hunter2", "sentinel failover-timeout Main 2000")
        with (
            redis_sentinel(tmp_path / "s", primary, *lines) as one,
            Redis(port=one.port, password="hunter2") as sentinel,
        ):
            url = f"redis+sentinel://127.0.0.1:{gone.port},127.0.0.1:{one.port}/Main?sentinel_password=hunter2"
            asyncio.run(scenario(primary, old, new, sentinel, url))

    assert guarded
    assert one.port not in [to[1] for to in unguarded]


def test_a_former_primary_that_still_replies_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(old: Redis, new: Redis, sentinel: Redis, port: int, new_port: int) -> None:
        async with App().reading(f"redis+sentinel://127.0.0.1:{port}/Main") as app:
            await app.receives(old, 1)

            sentinel.sentinel_remove("Main")
            sentinel.sentinel_monitor("Main", "127.0.0.1", new_port, 1)

            await app.receives(new, 2)

    monkeypatch.setattr(discovery, "FOLLOW_S", 0.05)
    with (
        redis_server(tmp_path / "a") as a,
        redis_server(tmp_path / "b") as b,
        redis_sentinel(tmp_path / "s", a) as one,
        Redis(port=a.port) as old,
        Redis(port=b.port) as new,
        Redis(port=one.port) as sentinel,
    ):
        asyncio.run(scenario(old, new, sentinel, one.port, b.port))


@pytest.mark.costly
def test_a_node_checks_a_sentinel_group_once_for_all_its_resources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    checkers: list[object] = []
    find_primary = discovery.find_primary

    async def checking(*arguments: Any, **options: Any) -> Any:
        checkers.append(asyncio.current_task())
        return await find_primary(*arguments, **options)

    def readers(server: Redis) -> int:
        return sum(client["cmd"] == "xread" for client in server.client_list())

    async def scenario(old: Redis, new: Redis, sentinel: Redis, port: int, new_port: int) -> None:
        url = f"redis+sentinel://127.0.0.1:{port}/Main"
        async with App().reading(url) as app:
            await app.receives(old, 1)
            await app.drm.add(*[RedisStream(f"db{db}", url=f"{url}/{db}", streams="orders") for db in range(5)])
            await until(lambda: readers(old) == 6)
            # The check outlives the resources that started it.
            await app.drm.remove("s", "p")
            await until(lambda: readers(old) == 5 and len(checkers) >= 3)
            assert len(set(checkers)) == 1

            sentinel.sentinel_remove("Main")
            sentinel.sentinel_monitor("Main", "127.0.0.1", new_port, 1)
            await until(lambda: (readers(old), readers(new)) == (0, 5))

        assert not discovery._checks

    monkeypatch.setattr(discovery, "FOLLOW_S", 0.05)
    monkeypatch.setattr(discovery, "find_primary", checking)
    with (
        redis_server(tmp_path / "a") as a,
        redis_server(tmp_path / "b") as b,
        redis_sentinel(tmp_path / "s", a) as one,
        Redis(port=a.port) as old,
        Redis(port=b.port) as new,
        Redis(port=one.port) as sentinel,
    ):
        asyncio.run(scenario(old, new, sentinel, one.port, b.port))


def test_an_unknown_service_is_named_in_the_detail(tmp_path: Path) -> None:
    async def scenario(port: int) -> None:
        async with App().reading(f"redis+sentinel://127.0.0.1:{port}/other") as app:
            await until(lambda: all("no primary of 'other' was found: Sentinel" in detail(app.drm, id) for id in "sp"))

    with redis_server(tmp_path) as server, redis_sentinel(tmp_path / "s", server) as sentinel:
        asyncio.run(scenario(sentinel.port))


@pytest.mark.costly
@pytest.mark.parametrize("in_url", [False, True])
def test_a_private_ca_and_a_client_certificate(in_url: bool, tmp_path: Path) -> None:
    own, client = SelfSigned(tmp_path / "own").certificate, SelfSigned(tmp_path / "client").certificate
    files = {"tls_ca": str(own), "tls_cert": str(client), "tls_key": str(client.with_suffix(".key"))}
    query = "?ssl_ca_certs={tls_ca}&ssl_certfile={tls_cert}&ssl_keyfile={tls_key}".format(**files)

    async def scenario(url: str, writer: Redis) -> None:
        async with App().reading(url) as app:
            await until(lambda: "CERTIFICATE_VERIFY_FAILED" in detail(app.drm, "s"))
        async with App().reading(url + query) if in_url else App().reading(url, **files) as app:
            await app.receives(writer, 1)

    tls = f"--port 0 --tls-port {{port}} --tls-cert-file {own} --tls-key-file {own.with_suffix('.key')}"
    with redis_server(tmp_path, *tls.split(), "--tls-ca-cert-file", str(client)) as server:
        url = f"rediss://127.0.0.1:{server.port}"
        with Redis.from_url(url + query) as writer:
            asyncio.run(scenario(url, writer))


def test_the_options_of_a_secret_url_are_used_or_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(writer: Redis) -> None:
        async with App().reading("{env:REDIS_URL}") as app:
            await app.receives(writer, 1)

            assert [client["name"] for client in writer.client_list()].count("feeds") == 2
            await until(lambda: all("ignoring the url option protocol" in detail(app.drm, id) for id in "sp"))

    with (
        redis_server(tmp_path, "--requirepass", "pw") as server,
        Redis(port=server.port, db=2, password="pw") as writer,
    ):
        monkeypatch.setenv("REDIS_URL", f"{url_of(server)}?db=2&password=pw&client_name=feeds&protocol=3")
        asyncio.run(scenario(writer))


def test_a_changed_definition_keeps_its_backlog(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(port: int, writer: Redis) -> None:
        app = App()
        is_reading: Callable[[], bool] = lambda: any(one["cmd"] == "xread" for one in writer.client_list())  # noqa: E731
        async with app.drm as drm:
            await drm.add(RedisStream("s", url=f"redis://127.0.0.1:{port}", streams=["a", "b"], on_message="entry"))
            await until(is_reading)
            await drm.pause("s")
            await until(lambda: not is_reading())
            writer.xadd("a", {"n": 1})

            await drm.add(RedisStream("s", url=f"redis://localhost:{port}", streams=["c", "a"], on_message="entry"))
            await drm.resume("s")
            await until(lambda: app.entries == [1])

            # Nodes of 0.1.0 only accept a checkpoint with this digest.
            digest = hashlib.sha256(json.dumps(["localhost", port, 0, "c", "a"]).encode()).hexdigest()[:16]
            assert digest in repr(drm.get_checkpoint("s"))

    with redis_server(tmp_path) as server, Redis(port=server.port) as writer:
        asyncio.run(scenario(server.port, writer))

    assert caplog.text.count("the stream 'b' is no longer in the definition") == 1


def test_a_position_that_is_kept_at_another_address_gets_one_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(url: str, first: Redis, unrelated: Redis) -> None:
        first.xadd("orders", {"n": 1}, id="5-0")
        unrelated.xadd("orders", {"n": 2}, id="4-0")
        unrelated.xadd("orders", {"n": 3}, id="6-0")
        app = App()
        async with app.drm as drm:
            await drm.add(RedisStream("s", url=url, streams="orders", start="0", on_message="entry"))
            await until(lambda: app.entries == [1])
            assert "has changed" not in caplog.text

            await drm.add(RedisStream("s", url=f"{url}/1", streams="orders", start="0", on_message="entry"))
            await until(lambda: app.entries == [1, 3])
            await drm.pause("s")
            await until(lambda: drm.why("s")["state"] == "paused")
            unrelated.xadd("orders", {"n": 4})
            await drm.resume("s")
            await until(lambda: app.entries == [1, 3, 4])

    with redis_server(tmp_path) as server, Redis(port=server.port) as first, Redis(port=server.port, db=1) as other:
        asyncio.run(scenario(url_of(server), first, other))

    assert caplog.text.count("has changed; resuming the stream 'orders' after 5-0") == 1


@pytest.mark.costly
@pytest.mark.parametrize(("queue", "yields"), [(1000, 0), (1, 3)])
def test_a_burst_reaches_a_fast_callback_beside_a_blocked_one(queue: int, yields: int, tmp_path: Path) -> None:
    async def scenario(url: str, writer: Redis) -> None:
        drm, numbers = manager(close_timeout=0.1), []

        @drm.on_message("fast")
        async def fast(message: Any) -> None:
            for _ in range(yields):
                await asyncio.sleep(0)
            numbers.append(int(message.data))

        @drm.on_message("blocked")
        async def blocked(message: Any) -> None:
            await asyncio.Event().wait()

        async with drm:
            for name in ("fast", "blocked"):
                await drm.add(RedisPubsub(name, url=url, channels=["news", name], on_message=name, queue=queue))
            await until(lambda: len(writer.pubsub_channels()) == 3)
            with writer.pipeline(transaction=False) as burst:
                for number in range(3000):
                    burst.publish("news", number)
                burst.execute()
            await until(lambda: 2999 in numbers[-1:])

        assert numbers == list(range(3000))

    with redis_server(tmp_path) as server, Redis(port=server.port) as writer:
        asyncio.run(scenario(url_of(server), writer))
