"""
The manual's use of `Streams`, on real nodes and a real PostgreSQL.

Most tests run in virtual time, so their database blocks on one connection. The pool is tested in tests/integrations.
"""

import asyncio
import contextlib
import json
import logging
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import psycopg
import pytest
from aiohttp import web

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.postgres_app import Admin, printed_streams
from tests.scenarios.docs.printed import printed
from tests.support.servers import postgres

pytestmark = pytest.mark.slow

KINDS = ["websocket", "http_stream"]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with postgres(tmp_path_factory.mktemp("postgres")) as server:
        yield f"postgresql://postgres@127.0.0.1:{server.port}/postgres"


@pytest.fixture
def admin(url):
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("drop schema public cascade; create schema public")
        connection.execute("".join(block.code for block in blocks("sql") if block.page == "docs/exactly-once.md"))
        yield Admin(connection)


class Cursor:
    """Blocks, and adds each statement to *calls*, with its values and its first row."""

    rowcount = 0

    def __init__(self, admin, calls, **_):
        self._admin, self._calls = admin, calls

    def run(self, statement, values):
        cursor = self._admin.execute(statement, values)
        self._calls.append((statement, values, row := cursor.fetchone() if cursor.description else None))
        return row

    async def execute(self, statement, values=None):
        """A statement without values ends a transaction or a session. `World.transaction` stands in for those."""
        if values is not None:
            self.run(statement, values)
        return self

    async def set_result(self, _):
        return self

    async def fetchone(self):
        return self._calls[-1][2]


class World:
    """
    The manual's callback, its database, and a feed that replays its `messages` from the first one above `?after=`.

    Attributes:
        fault: Ends each transaction. It gets a function that commits it.
        replays: How many messages the feed repeats at each connection.
        commits: Each content that the table `streams` has had.
    """

    def __init__(self, cluster, admin, kind="websocket"):
        self.cluster, self.admin, self.kind = cluster, admin, kind
        self.messages, self.connections, self.commits = [], [], [[]]
        self.fault, self.replays = None, 0

    async def start(self, **fields):
        self.a, self.b = await self.cluster.start_pair(self._register)
        scheme = "ws" if self.kind == "websocket" else "http"
        url = f"{scheme}://{await self.cluster.serve_http(self._serve)}/?after={{checkpoint}}"
        fields = {"on_connect": "resume", "on_message": "store", "checkpoint_start": "0", **fields}
        fields = {name: value for name, value in fields.items() if value is not None}
        fields |= {} if self.kind == "websocket" else {"format": "ndjson"}
        self.resource = Resource("r", kind=self.kind, url=url, decode="json", checkpoint_field="seq", **fields)
        await self.b.add(self.resource)
        await self.b.uncordon("b")
        return self

    async def send(self, *messages, wait_s=10):
        """A number stands for a message with that position. Bytes are sent as they are."""
        self.messages += [{"seq": one} if isinstance(one, int) else one for one in messages]
        await asyncio.sleep(wait_s)

    def lose_commits(self, count):
        del self.commits[max(len(self.commits) - count, 1) :]
        self.admin.execute("delete from streams")
        for row in self.commits[-1]:
            self.admin.execute("insert into streams values (%s, %s, %s)", row)
        self.admin.execute("delete from events where not exists (select from streams where position >= seq)")

    @property
    def stored(self):
        return self.admin.column("select seq from events order by seq")

    @property
    def warnings(self):
        names = [getattr(one, "event_name", "") for one in self.cluster.records if one.levelno >= logging.WARNING]
        return [name for name in names if name.startswith("postgres.") or name == "message.lost"]

    @contextlib.asynccontextmanager
    async def transaction(self, **_):
        """It can't keep locks in virtual time. So it is rolled back, and commits later if it has the same results."""
        calls = []
        with self.admin.transaction(force_rollback=True):
            cursor = partial(Cursor, self.admin, calls)
            yield SimpleNamespace(cursor=cursor, execute=cursor().execute, pgconn=self.admin.pgconn)
        commit = partial(self._commit, calls)
        if self.fault:
            await self.fault(commit)
        else:
            commit()

    def _register(self, drm):
        store = printed("exactly-once:store").register(drm, streams=(streams := printed_streams(drm, self)))

        @drm.on_message("list without retries", on_error="skip")
        async def store_list(message):
            await store([message])

        @drm.on_message("without retries", on_error="skip")
        async def store_one(message):
            async with streams.transaction(message) as (connection, new):
                for one in new:
                    await connection.execute("insert into events values ('r', %s, '{}')", [one.data["seq"]])

    def _commit(self, calls):
        if not any("update" in statement for statement, _, _ in calls):
            return
        with self.admin.transaction():
            for statement, values, row in calls:
                if Cursor(self.admin, []).run(statement, values) != row:
                    raise psycopg.errors.SerializationFailure
        if (streams := self.admin.execute("select * from streams").fetchall()) != self.commits[-1]:
            self.commits.append(streams)

    async def _serve(self, request):
        is_socket, after = self.kind == "websocket", int(request.query["after"])
        await (response := web.WebSocketResponse() if is_socket else web.StreamResponse()).prepare(request)
        self.connections.append(transport := request.transport)
        reading = asyncio.create_task(response.receive() if is_socket else asyncio.sleep(0))
        old = [index for index, one in enumerate(self.messages, 1) if isinstance(one, dict) and one["seq"] == after]
        sent = max(max(old, default=0) - self.replays, 0)
        while not transport.is_closing():
            for message in self.messages[sent:]:
                data = message if isinstance(message, bytes) else json.dumps(message).encode()
                await (response.send_bytes(data) if is_socket else response.write(data + b"\n"))
                sent += 1
            await asyncio.sleep(0.25)
        reading.cancel()
        return response


@pytest.mark.parametrize("seed", range(4))
@with_cluster
async def test_table_is_always_a_prefix_of_the_feed(cluster, admin, seed):
    random, expected, last = Random(seed), [], 0
    world = await World(cluster, admin, KINDS[seed % 2]).start(when_full=random.choice(["wait", "disconnect"]))

    def run_late(run):
        """As a transaction that has timed out, or one of a frozen holder."""
        with contextlib.suppress(psycopg.errors.SerializationFailure):
            run()

    async def fault(run):
        await asyncio.sleep(random.random() / 2)
        [what] = random.choices(["none", "not run", "response lost", "late"], [12, 1, 1, 1])
        if what == "none":
            return run()
        if what == "response lost":
            run()
        if what == "late":
            cluster.cleanups.callback(asyncio.get_running_loop().call_later(random.random() * 5, run_late, run).cancel)
        raise TimeoutError(what)

    world.fault, world.replays = fault, random.choice([0, 1, 5])
    for _ in range(60):
        match random.choices(["send", "lose commits", "disconnect", "move", "add again"], [12, 3, 1, 1, 1]):
            case ["send"]:
                for _ in range(random.randint(1, 20)):
                    last += random.randint(1, 3)
                    [message] = random.choices([last, {"seq": last, "text": "\0"}, "ping"], [30, 1, 2])
                    expected += [last] * (message == last)
                    await world.send(message, wait_s=0)
            case ["lose commits"]:
                world.lose_commits(random.randint(1, 4))
            case ["disconnect"] if world.connections:
                world.connections[-1].abort()
            case ["move"]:
                await world.b.move("r", random.choice("ab"))
            case ["add again"]:
                await world.b.remove("r")
                await world.b.add(world.resource)
        await asyncio.sleep(random.random() * 3)
        position = max(admin.column("select position from streams"), default=0)
        assert world.stored == [seq for seq in expected if seq <= position]

    world.fault = None
    await world.send(last + 1, wait_s=60)
    assert world.stored == [*expected, last + 1]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("lost", [1, 3], ids=["last commit", "row"])
@with_cluster
async def test_lost_commits_are_stored_again_at_the_next_message(cluster, admin, kind, lost):
    world = await World(cluster, admin, kind).start()
    await world.send(1, 2)
    await world.send(3, 4)

    world.lose_commits(lost)
    await world.send(5)

    assert (world.stored, len(world.connections)) == ([1, 2, 3, 4, 5], 2)


@with_cluster
async def test_commits_that_are_lost_between_the_two_calls_of_the_hook_are_stored_again(cluster, admin):
    """The URL keeps the position from the first call."""
    world = await World(cluster, admin).start()
    for seq in (1, 2, 3):
        await world.send(seq, wait_s=2)

    async def lose_after_first_read(commit):
        world.fault = None
        world.lose_commits(1)

    world.lose_commits(1)
    world.fault = lose_after_first_read
    await world.b.reconnect("r")
    await asyncio.sleep(10)

    assert world.stored == [1, 2, 3]


@with_cluster
async def test_outage_is_shown_and_loses_nothing(cluster, admin):
    world = await World(cluster, admin).start()
    await world.send(1)

    world.fault = MagicMock(side_effect=ConnectionRefusedError)
    await world.send(2, 3, wait_s=60)
    assert world.b.resource("r")["failing_since"] is not None
    world.fault = None
    await world.send(4)

    assert (world.stored, len(world.connections)) == ([1, 2, 3, 4], 1)


@pytest.mark.parametrize("callback", ["without retries", "list without retries"])
@pytest.mark.parametrize("kind", KINDS)
@with_cluster
async def test_outage_loses_nothing_without_retries(cluster, admin, kind, callback):
    world = await World(cluster, admin, kind).start(on_message=callback)
    await world.send(1)

    world.fault = MagicMock(side_effect=ConnectionRefusedError)
    await world.send(2, 3, 4, wait_s=60)
    world.fault = None
    await asyncio.sleep(120)

    assert (world.stored, world.warnings) == ([1, 2, 3, 4], ["postgres.not_retried"])


@with_cluster
async def test_only_the_bad_messages_of_a_batch_are_skipped_and_logged(cluster, admin):
    world = await World(cluster, admin).start()

    await world.send(1, {"seq": 2, "text": "\0"}, 4, 3, 4, {"seq": "5"}, 6)

    assert world.stored == [1, 4, 5, 6]
    assert world.a._built_in.counts.callback_failures == 1
    assert (world.a.status()["messages"]["discarded_messages"], set(world.warnings)) == (2, {"message.lost"})


@pytest.mark.parametrize("kind", KINDS)
@with_cluster
async def test_heartbeats_replays_and_a_lost_response_cause_no_reconnect_or_warning(cluster, admin, kind):
    async def lose_response(commit):
        world.fault = None
        commit()
        raise TimeoutError

    world = await World(cluster, admin, kind).start()
    await world.send("ping", [], 1, 2, None, b"7", b"{}", 3)
    world.replays = 7
    world.connections[-1].abort()
    await asyncio.sleep(120)
    world.fault = lose_response
    await world.send(4, 5)
    await world.send(6)

    assert (world.stored, len(world.connections), world.warnings) == ([1, 2, 3, 4, 5, 6], 2, [])


@with_cluster
async def test_sequence_that_restarts_between_connections_is_logged(cluster, admin):
    admin.execute("insert into streams values ('r', 1000, 0)")
    world = await World(cluster, admin).start()

    for seq in range(1, 10):
        await world.send(seq)

    assert (world.stored, world.warnings) == ([], ["postgres.replaying"])

    await world.send(1001)

    assert (world.stored, world.warnings) == ([1001], ["postgres.replaying", "postgres.replayed"])


@with_cluster
async def test_heartbeat_notices_lost_commits(cluster, admin):
    world = await World(cluster, admin).start()
    await world.send(1)
    await world.send(2)

    world.lose_commits(1)
    await world.send("ping")

    assert world.stored == [1, 2]


@with_cluster
async def test_unusual_values_do_not_block_the_feed(cluster, admin):
    world = await World(cluster, admin).start()
    values = [rb'"\ud83d"', b"NaN", b"0.1", b"%d" % 10**30]

    await world.send(*(b'{"seq": %d, "value": %s}' % (2**62 + index, one) for index, one in enumerate(values)))

    assert admin.column("select data['value'] from events order by seq") == ["\ufffd", 0.1, 10**30]


@pytest.mark.parametrize("mistake", ["no hook", "higher token", "fraction"])
@with_cluster
async def test_mistake_is_shown_instead_of_discarding_messages(cluster, admin, mistake):
    if mistake == "higher token":
        admin.execute("insert into streams values ('r', 0, %s)", [2**62])
    world = await World(cluster, admin).start(**{"on_connect": None} if mistake == "no hook" else {})

    await world.send({"seq": 1.5} if mistake == "fraction" else 1, wait_s=120)

    assert world.stored == []
    assert world.b.resource("r")["failing_since"] is not None
    assert len(world.connections) < 30


def test_message_is_published_before_it_is_stored(pydrm_message):
    message = pydrm_message({"seq": 1})
    drm = MagicMock(on_message=lambda callback: callback)
    forward = printed("exactly-once:store_and_forward").register(drm, store=MagicMock(side_effect=TimeoutError))

    with pytest.raises(TimeoutError):
        asyncio.run(forward(message))

    assert message.published == [("orders", {"type": "orders", "data": {"seq": 1}})]


def test_message_that_is_too_large_to_forward_is_stored_and_reported(pydrm_message):
    message, store = pydrm_message({"seq": 1, "text": "x" * 300_000}), AsyncMock()
    drm = MagicMock(on_message=lambda callback: callback)

    asyncio.run(printed("exactly-once:store_and_forward").register(drm, store=store)(message))

    store.assert_awaited_once_with([message])
    [(detail, count)] = message.hold.losses
    assert ("cannot forward" in detail, count, message.published) == (True, 1, [])
