"""The redis_stream kind against a real redis-server."""

import asyncio
import logging
import shutil
import time
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis

from pydrm import ResourceManager
from pydrm.core.codec import decode_checkpoint
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.errors import InvalidResource, Temporary, Unavailable
from pydrm.handlers.redis import connection
from pydrm.handlers.redis.stream import Entry
from pydrm.testing.held.handle import Held
from tests.handlers.redis.streams import Inbox, add, resource, run_scenario
from tests.sources.build import manager
from tests.support.servers import Server, redis_cluster_node
from tests.support.waiting import until


def test_entries_are_delivered_in_order_with_their_ids_and_token(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        await add(writer, 1)
        subject = resource(server)
        held = Held(inbox.kind, subject, token=17)
        await held.until_open()
        ids = await add(writer, 2, 3)
        await until(lambda: len(inbox.entries) == 2)
        await held.release()

        assert inbox.entries == [
            Entry({"n": "2"}, held.hold, stream="orders", entry_id=ids[0]),
            Entry({"n": "3"}, held.hold, stream="orders", entry_id=ids[1]),
        ]

    run_scenario(tmp_path, scenario)


def test_start_sets_the_initial_position(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        ids = await add(writer, 1, 2, 3)
        for start, numbers in {"0": [1, 2, 3], ids[1]: [3]}.items():
            inbox = Inbox()
            held = Held(inbox.kind, resource(server, start=start))
            await until(lambda inbox=inbox, numbers=numbers: inbox.numbers == numbers)
            await held.release()

    run_scenario(tmp_path, scenario)


def test_next_holder_reads_entries_published_during_a_move(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        former = Held(inbox.kind, resource(server), token=17)
        await former.until_open()
        await add(writer, 1, 2)
        await until(lambda: len(inbox.entries) == 2)
        await former.release()
        await add(writer, 3, 4)
        following = Held(inbox.kind, resource(server), token=18, checkpoint=former.checkpoint)
        await until(lambda: len(inbox.entries) == 4)
        await following.release()

        assert inbox.numbers == [1, 2, 3, 4]
        assert [entry.token for entry in inbox.entries] == [17, 17, 18, 18]

    run_scenario(tmp_path, scenario)


def test_a_move_before_the_first_entry_loses_nothing_either(tmp_path: Path) -> None:
    """The start position is saved before the resource shows as open, even if the stream does not exist."""

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        former = Held(inbox.kind, resource(server), token=17)
        await former.until_open()
        await former.end_lease()
        await add(writer, 1)
        following = Held(inbox.kind, resource(server), token=18, checkpoint=former.checkpoint)
        await until(lambda: inbox.numbers == [1])
        await following.release()

    run_scenario(tmp_path, scenario)


def test_several_streams_are_read_by_one_resource(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server, streams=["a", "b"]))
        await held.until_open()
        await add(writer, 1, stream="a")
        await add(writer, 2, stream="b")
        await until(lambda: len(inbox.entries) == 2)
        await held.release()

        assert {(entry.stream, entry.data["n"]) for entry in inbox.entries} == {("a", "1"), ("b", "2")}

    run_scenario(tmp_path, scenario)


def test_stream_resumes_at_its_position_after_a_server_kill(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server))
        await held.until_open()
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1])
        await asyncio.to_thread(server.kill)
        await until(lambda: held.handle.condition is Condition.RETRYING)
        await asyncio.to_thread(server.start)
        async with Redis(port=server.port) as again:
            await add(again, 2)
        await until(lambda: inbox.numbers == [1, 2])
        await held.release()

    run_scenario(tmp_path, scenario)


def test_server_pause_only_delays_delivery(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server))
        await held.until_open()
        await writer.execute_command("CLIENT", "PAUSE", "500", "ALL")
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1])
        await held.release()

        assert held.conditions == [Condition.OPEN]

    run_scenario(tmp_path, scenario)


def test_unread_entries_trimmed_by_maxlen_are_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        former = Held(inbox.kind, resource(server), token=17)
        await former.until_open()
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1])
        await former.release()
        await add(writer, *range(2, 12), maxlen=3, approximate=False)
        following = Held(inbox.kind, resource(server), token=18, checkpoint=former.checkpoint)
        await until(lambda: inbox.numbers == [1, 9, 10, 11])
        await following.release()

        assert inbox.kind.counts.cut_off_entries == 7

    with caplog.at_level(logging.WARNING, logger="pydrm"):
        run_scenario(tmp_path, scenario)

    assert [record.getMessage().split(" after ")[0] for record in caplog.records] == [
        "7 entries of the stream 'orders'"
    ]


def test_trimming_entries_already_read_is_not_reported(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        former = Held(inbox.kind, resource(server, start="0"), token=17)
        await former.until_open()
        await add(writer, 1, 2, 3)
        await until(lambda: inbox.numbers == [1, 2, 3])
        await former.release()
        await add(writer, 4, 5, maxlen=2, approximate=False)
        following = Held(inbox.kind, resource(server, start="0"), token=18, checkpoint=former.checkpoint)
        await until(lambda: inbox.numbers == [1, 2, 3, 4, 5])
        await following.release()

        assert inbox.kind.counts.cut_off_entries == 0

    run_scenario(tmp_path, scenario)


def test_after_a_crash_that_lost_the_newest_entry_nothing_is_delivered_again(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server, start="0"))
        await add(writer, *range(1, 21))
        await until(lambda: len(inbox.entries) == 20)
        files, copy = tmp_path / "appendonlydir", tmp_path / "copy"
        shutil.copytree(files, copy)
        await add(writer, 21)
        await until(lambda: len(inbox.entries) == 21)
        await asyncio.to_thread(server.kill)
        shutil.rmtree(files)
        copy.rename(files)
        await asyncio.to_thread(server.start)
        await until(lambda: held.conditions[-2:] == [Condition.RETRYING, Condition.OPEN])
        async with Redis(port=server.port) as again:
            assert await again.xlen("orders") == 20
            await add(again, 22)
        await until(lambda: 22 in inbox.numbers)
        await held.release()

        assert inbox.numbers == list(range(1, 23))

    run_scenario(tmp_path, scenario)


def test_in_a_cluster_a_stream_is_read_on_the_node_that_has_it(tmp_path: Path) -> None:
    """The url is that of another node."""

    async def scenario(first: Server, second: Server) -> None:
        inbox = Inbox()
        async with Redis(port=first.port) as asked, Redis(port=second.port) as owner:
            await owner.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            bus_port = (await owner.config_get("cluster-port"))["cluster-port"]
            await asked.execute_command("CLUSTER", "MEET", "127.0.0.1", second.port, bus_port)
            for node in (asked, owner):
                while (await node.cluster("INFO"))["cluster_state"] != "ok":
                    await asyncio.sleep(0.05)
            held = Held(inbox.kind, resource(first, start="0"))
            await add(owner, 1)
            await until(lambda: inbox.numbers == [1])

            assert held.conditions == [Condition.OPEN]
            await held.release()

    with redis_cluster_node(tmp_path / "a") as first, redis_cluster_node(tmp_path / "b") as second:
        asyncio.run(asyncio.wait_for(scenario(first, second), 40))


def test_recreated_stream_is_read_from_the_start(tmp_path: Path) -> None:
    """Its new ids may be lower than the old ones, and would otherwise never be read."""

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        former = Held(inbox.kind, resource(server), token=17)
        await former.until_open()
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1])
        await former.release()
        await writer.delete("orders")
        await writer.xadd("orders", {"n": 2}, id="1-1")
        following = Held(inbox.kind, resource(server), token=18, checkpoint=former.checkpoint)
        await until(lambda: inbox.numbers == [1, 2])
        await following.release()

    run_scenario(tmp_path, scenario)


def test_stream_recreated_during_a_read_is_read_from_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The new ids may be lower because the server's clock was set back. Then the only sign is that no entries come."""
    monkeypatch.setattr("pydrm.handlers.redis.stream.BLOCK_S", 0.05)
    monkeypatch.setattr("pydrm.handlers.redis.stream.RECHECK_S", 0.0)

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server))
        await held.until_open()
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1])
        await writer.delete("orders")
        await writer.xadd("orders", {"n": 2}, id="1-1")
        await until(lambda: inbox.numbers == [1, 2])

        assert held.conditions == [Condition.OPEN]
        await held.release()

    run_scenario(tmp_path, scenario)


def test_entry_is_redelivered_if_publishing_its_event_failed(tmp_path: Path) -> None:
    """
    `hold.publish` raises Unavailable if the outcome is unknown and it should be repeated, so the entry must not be
    lost.
    """

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        told: list[str] = []

        async def pass_on(entry: Entry) -> None:
            told.append(entry.data["n"])
            if len(told) == 1:
                raise Unavailable("no majority answered")

        inbox.callbacks.register("pass on", pass_on)
        held = Held(inbox.kind, resource(server, on_message="pass on"))
        await held.until_open()
        await add(writer, 1, 2)
        await until(lambda: "2" in told)
        await held.release()

        assert told == ["1", "1", "2"]
        assert inbox.kind.counts.callback_failures == 0

    run_scenario(tmp_path, scenario)


def test_a_callback_that_fails_gets_the_same_entry_again(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        told: list[str] = []

        async def picky(entry: Entry) -> None:
            told.append(entry.data["n"])
            if entry.data["n"] == "1" and told.count("1") < 3:
                raise Temporary("the database is away", delay=0.05)
            if entry.data["n"] == "2" and told.count("2") < 2:
                raise ValueError("a bug")

        inbox.callbacks.register("picky", picky)
        held = Held(inbox.kind, resource(server, on_message="picky"))
        await held.until_open()
        await add(writer, 1, 2, 3)
        await until(lambda: "3" in told)
        await held.release()

        assert told == ["1", "1", "1", "2", "2", "3"]

    run_scenario(tmp_path, scenario)


def test_plain_value_beside_json_is_text_and_broken_json_is_dropped(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        for payload in (' {"total": ', '{"total": 7}'):
            await writer.xadd("orders", {"type": "created", "payload": payload})
        held = Held(inbox.kind, resource(server, start="0", decode="json"))
        await until(lambda: inbox.entries)
        await held.release()

        assert [entry.data for entry in inbox.entries] == [{"type": "created", "payload": {"total": 7}}]
        assert inbox.kind.counts.undecodable_messages == 1

    run_scenario(tmp_path, scenario)


def test_stream_is_read_from_when_it_was_added(tmp_path: Path) -> None:
    """The holder connects only after the entry was written, and the older entry isn't replayed."""

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        drm = manager()
        drm.on_message("inbox")(inbox.receive)
        is_written = asyncio.Event()

        @drm.on_assigned
        async def wait(hold: Any) -> None:
            await is_written.wait()

        await add(writer, 1, id=f"{int((time.time() - 600) * 1000)}-0")
        async with drm:
            await drm.add(resource(server))
            await add(writer, 2)
            is_written.set()
            await until(lambda: inbox.entries)

        assert inbox.numbers == [2]

    run_scenario(tmp_path, scenario)


def test_temporary_in_a_task_group_gets_the_same_entry_again(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        told: list[str] = []

        async def store() -> None:
            if len(told) == 1:
                raise Temporary("the database is away", delay=0.05)

        async def in_parallel(entry: Entry) -> None:
            told.append(entry.data["n"])
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(store())
                tasks.create_task(store())

        inbox.callbacks.register("in_parallel", in_parallel)
        held = Held(inbox.kind, resource(server, on_message="in_parallel"))
        await held.until_open()
        await add(writer, 1, 2)
        await until(lambda: "2" in told)
        await held.release()

        assert told == ["1", "1", "2"]
        assert inbox.kind.counts.callback_failures == 0

    run_scenario(tmp_path, scenario)


def test_temporary_for_a_failed_inner_task_group_gets_the_same_entry_again(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        told: list[str] = []

        async def forward(entry: Entry) -> None:
            try:
                async with asyncio.TaskGroup():
                    entry.hold.note_checkpoint("x" * 5000)  # any call of pydrm that fails
            except* InvalidResource:
                raise Temporary("not forwarded", delay=0.05)  # noqa: B904 (without a cause, it looks like cleanup)

        async def in_parallel(entry: Entry) -> None:
            told.append(entry.data["n"])
            if len(told) == 1:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(forward(entry))

        inbox.callbacks.register("in_parallel", in_parallel)
        held = Held(inbox.kind, resource(server, on_message="in_parallel"))
        await held.until_open()
        await add(writer, 1, 2)
        await until(lambda: "2" in told)
        await held.release()

        assert told == ["1", "1", "2"]

    run_scenario(tmp_path, scenario)


def test_position_is_saved_after_the_callback(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        at_work, go = asyncio.Event(), asyncio.Event()

        async def slow(entry: Entry) -> None:
            at_work.set()
            await go.wait()

        inbox.callbacks.register("slow", slow)
        held = Held(inbox.kind, resource(server, on_message="slow"))
        await held.until_open()
        before = held.checkpoint
        [id] = await add(writer, 1)
        await at_work.wait()
        assert held.checkpoint == before
        go.set()
        await until(lambda: held.checkpoint != before)
        await held.release()

        assert held.checkpoint is not None
        assert decode_checkpoint(held.checkpoint)["marks"] == {"orders": [id, 1]}

    run_scenario(tmp_path, scenario)


def test_entry_after_lease_expiry_is_dropped(tmp_path: Path) -> None:
    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        held = Held(inbox.kind, resource(server))
        await held.until_open()
        held.lease.deadline = 0.0
        await add(writer, 1)
        await until(lambda: inbox.kind.counts.dropped_messages == 1)
        await held.end_lease()

        assert inbox.entries == []

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("url", None),
        ("streams", None),
        ("streams", ["a"] * 2),
        ("streams", [f"s{number}" for number in range(17)]),
        ("streams", "x" * 129),
        ("start", "yesterday"),
        ("start", "1-"),
        ("count", 0),
        ("decode", "xml"),
        ("on_message", "unknown"),
    ],
)
def test_invalid_field_is_named(field: str, value: Any) -> None:
    given = {"url": "redis://x", "streams": "s"} | {field: value}
    subject = Resource("r1", kind="redis_stream", **{name: value for name, value in given.items() if value is not None})

    with pytest.raises(InvalidResource) as refused:
        Inbox().kind.validate(subject)

    assert refused.value.field == field


@pytest.mark.slow
@pytest.mark.parametrize("waits_s", [0.0, 0.05])
def test_server_at_its_client_limit_gets_a_cooldown(
    waits_s: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It says why and closes the connection, perhaps before this node has sent or read anything."""
    dial = connection.dial

    async def slowly(*arguments: Any, **options: Any) -> Any:
        sock = await dial(*arguments, **options)
        time.sleep(waits_s)  # noqa: ASYNC251 (the loop is to stand still)
        return sock

    monkeypatch.setattr(connection, "dial", slowly)

    async def scenario(server: Server, writer: Any, inbox: Inbox) -> None:
        async with ResourceManager(cluster="orders", node="a") as drm:
            await writer.config_set("maxclients", 1)
            await drm.add(resource(server, on_message=None))
            await until(lambda: any(row["held_back"] for row in drm.budgets.list()))
            assert drm.budgets.list()[0]["group"] == f"127.0.0.1:{server.port}"

            await writer.config_set("maxclients", 100)

            await until(lambda: drm.resources()[0]["state"] == "open")

    run_scenario(tmp_path, scenario)
