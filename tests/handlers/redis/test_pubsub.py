"""The redis_pubsub kind against a real redis-server."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from pydrm import ResourceManager
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.errors import InvalidResource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.redis.pubsub import ChannelMessage, RedisPubsubKind
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.support.servers import Server, redis_cluster_node, redis_server
from tests.support.waiting import PATIENCE_S, poll_interval, until


class Inbox:
    """A kind whose callback "inbox" keeps its messages."""

    def __init__(self) -> None:
        self.messages: list[ChannelMessage] = []
        self.callbacks = Callbacks()
        self.callbacks.register("inbox", self.receive)
        self.kind = RedisPubsubKind(self.callbacks, clock=SystemClock(), random=random.Random(7))

    async def receive(self, message: ChannelMessage) -> None:
        self.messages.append(message)

    @property
    def heard(self) -> list[tuple[str, Any]]:
        return [(message.channel, message.data) for message in self.messages]


Scenario = Callable[[Server, Any, Inbox], Awaitable[None]]


def run_scenario(directory: Path, scenario: Scenario) -> None:
    async def run(server: Server) -> None:
        async with Redis(port=server.port) as publisher:
            await scenario(server, publisher, Inbox())

    with redis_server(directory) as server:
        asyncio.run(run(server))


def resource(server: Server, id: str = "r1", **fields: Any) -> Resource:
    fields = {"url": f"redis://127.0.0.1:{server.port}", "on_message": "inbox"} | fields
    return Resource(id, kind="redis_pubsub", **fields)


async def clients(publisher: Any) -> int:
    """How many connections the server has, without the publisher's own."""
    return len(await publisher.client_list()) - 1


def test_opens_once_subscribed_and_delivers_messages_with_the_token(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        subject = resource(server, channels="news-{id}", patterns=["price.*"], decode="text")
        held = Held(inbox.kind, subject, token=17)
        await held.until_open()
        # Whoever publishes from now on is heard: the server says by how many.
        assert await publisher.publish("news-r1", "hello") == 1
        assert await publisher.publish("price.btc", "1") == 1
        assert await publisher.publish("elsewhere", "no") == 0
        await until(lambda: len(inbox.messages) == 2)
        await held.release()

        assert inbox.messages == [
            ChannelMessage("hello", held.hold, "news-r1", ""),
            ChannelMessage("1", held.hold, "price.btc", "price.*"),
        ]
        assert await publisher.publish("news-r1", "too late") == 0

    run_scenario(tmp_path, scenario)


def test_resources_share_four_connections_and_get_only_their_own_messages(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        many = [
            Held(inbox.kind, resource(server, f"r{number}", channels=["all", f"c{number}"]), token=number)
            for number in range(1, 101)
        ]
        await until(lambda: all(held.is_open for held in many))
        assert await clients(publisher) == 4

        await publisher.publish("c7", "for one")
        await until(lambda: len(inbox.messages) == 1)
        await many[0].release()
        await publisher.publish("all", "for the rest")
        await until(lambda: len(inbox.messages) == 100)
        await asyncio.gather(*(held.release() for held in many[1:]))

        assert inbox.messages[0].resource.id == "r7"
        assert {message.token for message in inbox.messages[1:]} == set(range(2, 101))
        await until_async(lambda: clients(publisher), 0)

    run_scenario(tmp_path, scenario)


async def until_async(ask: Callable[[], Awaitable[int]], wanted: int) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while await ask() != wanted:
            await asyncio.sleep(poll_interval(0.01))


def test_sharded_channels_are_supported(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server, sharded=["s1", "s2"]))
        await held.until_open()
        await publisher.execute_command("SPUBLISH", "s2", "hello")
        await until(lambda: inbox.heard == [("s2", b"hello")])
        await held.release()

    run_scenario(tmp_path, scenario)


def test_server_kill_is_shown_and_all_resubscribe_after_the_restart(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        many = [Held(inbox.kind, resource(server, f"r{n}", channels=[f"c{n}"]), token=n) for n in range(1, 11)]
        await until(lambda: all(held.is_open for held in many))
        await asyncio.to_thread(server.kill)
        await until(lambda: all(held.handle.condition is Condition.RETRYING for held in many))
        await asyncio.to_thread(server.start)
        await until(lambda: all(held.is_open for held in many))
        async with Redis(port=server.port) as again:
            assert await again.publish("c3", "back") == 1
            assert await clients(again) == 4
        await until(lambda: inbox.heard == [("c3", b"back")])
        await asyncio.gather(*(held.release() for held in many))

    run_scenario(tmp_path, scenario)


@pytest.mark.costly
def test_all_resources_reconnect_with_the_first(tmp_path: Path) -> None:
    """None waits for its own backoff, which grows during the outage."""

    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        async with ResourceManager(cluster="orders", node="a", give_up_after=0) as drm:
            await drm.add([resource(server, f"r{n}", channels=f"c{n}", on_message=None) for n in range(30)])
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))
            for handle in drm._running().agent._handles.all()[1:]:
                handle._retries.backoff.base_s = handle._retries.backoff.cap_s = 1e9
            await asyncio.to_thread(server.kill)
            await until(lambda: all(row["state"] == "retrying" for row in drm.resources()))
            await asyncio.to_thread(server.start)
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))

    run_scenario(tmp_path, scenario)


@pytest.mark.costly
def test_quarantined_resources_reconnect_with_the_first(tmp_path: Path) -> None:
    """However long their quarantine would last."""

    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        async with ResourceManager(cluster="orders", node="a", quarantine=3600) as drm:
            kept = [resource(server, f"r{n}", channels=f"n{n}", on_message=None, give_up_after=1) for n in range(20)]
            await drm.add(*kept)
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))
            server.kill()
            await until(lambda: all(row["state"] == "quarantined" for row in drm.resources()))
            server.start()

            await drm.add(resource(server, "new", channels="new", on_message=None))

            await until(lambda: all(row["state"] == "open" for row in drm.resources()))

    run_scenario(tmp_path, scenario)


def test_resource_is_not_open_while_the_server_is_unresponsive(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        await publisher.execute_command("CLIENT", "PAUSE", "1000", "ALL")
        held = Held(inbox.kind, resource(server, channels=["c"]))
        await asyncio.sleep(0.5)
        assert not held.is_open
        await held.until_open()
        await held.release()

    run_scenario(tmp_path, scenario)


def test_rejected_subscription_is_shown_and_does_not_affect_others(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        await publisher.execute_command("ACL", "SETUSER", "guest", "on", ">sesame", "resetchannels", "&open", "+@all")
        as_guest = {"username": "guest", "password": "sesame"}
        well = Held(inbox.kind, resource(server, "r1", channels=["open"], **as_guest), token=1)
        await well.until_open()
        ill = Held(inbox.kind, resource(server, "r2", channels=["secret"], **as_guest), token=2)
        wrong = Held(inbox.kind, resource(server, "r3", channels=["open"], username="guest", password="x"), token=3)
        await until(lambda: "NOPERM" in ill.handle.detail or "permission" in ill.handle.detail.lower())
        await until(lambda: wrong.handle.condition is Condition.RETRYING)
        await publisher.publish("open", "still here")
        await until(lambda: inbox.heard == [("open", b"still here")])

        assert well.conditions == [Condition.OPEN]
        assert "sesame" not in repr(ill.told + wrong.told)
        await asyncio.gather(well.release(), ill.release(), wrong.release())

    run_scenario(tmp_path, scenario)


def test_message_after_lease_expiry_is_dropped(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server, channels=["c"]))
        await held.until_open()
        held.lease.deadline = 0.0
        await publisher.publish("c", "too late")
        await until(lambda: inbox.kind.counts.dropped_messages == 1)
        await held.end_lease()

        assert inbox.messages == []
        await until_async(lambda: clients(publisher), 0)

    run_scenario(tmp_path, scenario)


def test_slow_callback_drops_only_its_own_oldest_messages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a shared connection, a message that has reached one resource is also in the other's queue.
    monkeypatch.setattr("pydrm.handlers.redis.pubsub.CONNECTIONS_MAX", 1)

    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        told: list[bytes] = []
        go = asyncio.Event()

        async def slow(message: ChannelMessage) -> None:
            told.append(message.data)
            await go.wait()

        inbox.callbacks.register("slow", slow)
        late = Held(inbox.kind, resource(server, "r1", channels=["c"], on_message="slow", queue=3), token=1)
        quick = Held(inbox.kind, resource(server, "r2", channels=["c"]), token=2)
        await late.until_open()
        await quick.until_open()
        await publisher.publish("c", "0")
        await until(lambda: told == [b"0"])
        for number in range(1, 11):
            await publisher.publish("c", str(number))
        await until(lambda: len(inbox.messages) == 11)
        go.set()
        await until(lambda: told == [b"0", b"8", b"9", b"10"])

        assert inbox.kind.counts.overflowed_messages == 7
        await asyncio.gather(late.release(), quick.release())

    run_scenario(tmp_path, scenario)


def test_callback_error_loses_only_its_message(tmp_path: Path) -> None:
    async def scenario(server: Server, publisher: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server, channels=["c"], decode="json"))
        await held.until_open()
        await publisher.publish("c", "{")
        await publisher.publish("c", "")  # a keepalive
        await publisher.publish("c", '{"a": 1}')
        await until(lambda: inbox.heard == [("c", {"a": 1})])

        assert (inbox.kind.counts.undecodable_messages, inbox.kind.counts.callback_failures) == (1, 0)
        assert held.conditions == [Condition.OPEN]
        await held.release()

    run_scenario(tmp_path, scenario)


def test_refused_connection_is_shown_and_retried() -> None:
    async def run() -> None:
        inbox = Inbox()
        held = Held(inbox.kind, Resource("r1", kind="redis_pubsub", url="redis://127.0.0.1:1", channels=["c"]))
        await until(lambda: held.handle.condition is Condition.RETRYING)
        assert "Redis at 127.0.0.1:1 cannot be reached" in held.handle.detail
        await held.release()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("url", None),
        ("url", "http://x"),
        ("url", "redis://x/database"),
        ("channels", None),
        ("channels", []),
        ("channels", ["a", 7]),
        ("channels", ["a", "a"]),
        ("patterns", ""),
        ("sharded", {}),
        ("username", 7),
        ("decode", "xml"),
        ("queue", 0),
        ("on_message", "unknown"),
    ],
)
def test_invalid_field_is_named(field: str, value: Any) -> None:
    given = {"url": "redis://x", "channels": ["c"]} | {field: value}
    subject = Resource("r1", kind="redis_pubsub", **{name: value for name, value in given.items() if value is not None})

    with pytest.raises(InvalidResource) as refused:
        Inbox().kind.validate(subject)

    assert refused.value.field == field


@pytest.mark.slow
def test_sharded_channels_follow_a_slot_migration(tmp_path: Path) -> None:
    """The url names the first node, while both channels start on the second."""

    async def migrate(channel: str, source: Redis, target: Redis) -> None:
        slot = await source.execute_command("CLUSTER", "KEYSLOT", channel)
        source_id, target_id = [await node.execute_command("CLUSTER", "MYID") for node in (source, target)]
        await target.execute_command("CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
        await source.execute_command("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        for node in (target, source):
            await node.execute_command("CLUSTER", "SETSLOT", slot, "NODE", target_id)

    async def publish(node: Redis, channel: str, data: str) -> None:
        while not await node.execute_command("SPUBLISH", channel, data):  # the number of subscribers
            await asyncio.sleep(0.05)

    async def scenario(first: Server, second: Server) -> None:
        inbox, url = Inbox(), f"redis://127.0.0.1:{first.port}"
        async with Redis(port=first.port) as a, Redis(port=second.port) as b:
            await a.execute_command("CLUSTER", "ADDSLOTS", 0)  # a node that loses its last slot becomes a replica
            await b.execute_command("CLUSTER", "ADDSLOTSRANGE", 1, 16383)
            bus_port = (await b.config_get("cluster-port"))["cluster-port"]
            await a.execute_command("CLUSTER", "MEET", "127.0.0.1", second.port, bus_port)
            for node in (a, b):
                while (await node.cluster("INFO"))["cluster_state"] != "ok":
                    await asyncio.sleep(0.05)
            fields = {"url": url, "sharded": ["moves", "stays"], "on_message": "inbox", "decode": "text"}
            held = Held(inbox.kind, Resource("r1", kind="redis_pubsub", **fields))
            await publish(b, "moves", "before")

            await migrate("moves", b, a)
            await publish(a, "moves", "there")
            await migrate("moves", a, b)
            await publish(b, "moves", "back")
            await publish(b, "stays", "last")

            await until(lambda: ("stays", "last") in inbox.heard)
            assert [data for _, data in inbox.heard] == ["before", "there", "back", "last"]
            assert held.conditions == [Condition.OPEN]
            await held.release()

    with redis_cluster_node(tmp_path / "a") as first, redis_cluster_node(tmp_path / "b") as second:
        asyncio.run(asyncio.wait_for(scenario(first, second), PATIENCE_S))
