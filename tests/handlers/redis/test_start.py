"""A `start` that lies beyond the end of its stream."""

import logging

import attrs
import msgspec
import pytest

from pydrm.handlers.redis.link import RedisLink
from pydrm.handlers.redis.position import StreamInfo
from pydrm.testing.held.handle import Held
from tests.handlers.redis.streams import add, resource, run_scenario
from tests.support.waiting import until

HOUR_MS = 3_600_000


@pytest.fixture(params=["Redis 7", "Redis 6"], autouse=True)
def next_checks(request, monkeypatch):
    """Check the stream after each read. The result waits until a whole check and a read have passed."""
    monkeypatch.setattr("pydrm.handlers.redis.stream.BLOCK_S", 0.01)
    monkeypatch.setattr("pydrm.handlers.redis.stream.RECHECK_S", 0.0)
    parse = StreamInfo.of
    replies = []

    def record(reply):
        replies.append(reply)
        return parse(reply) if request.param == "Redis 7" else attrs.evolve(parse(reply), added=0)

    async def wait():
        replies.clear()
        await until(lambda: len(replies) >= 3)

    monkeypatch.setattr(StreamInfo, "of", record)
    return wait


def at(hour):
    return f"{hour * HOUR_MS}-0"


async def add_at(writer, *hours):
    for hour in hours:
        await add(writer, hour, id=at(hour))


def warnings(caplog):
    return [record.event_name for record in caplog.records if record.levelno >= logging.WARNING]


def test_only_entries_after_the_start_are_delivered(next_checks, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        await add_at(writer, 1, 2)
        held = Held(inbox.kind, resource(server, start=at(5)))
        await next_checks()
        await add_at(writer, 3, 4, 6, 7)
        await next_checks()
        await held.release()

        assert (inbox.numbers, warnings(caplog)) == ([6, 7], [])

    run_scenario(tmp_path, scenario)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("change", ["none", "start", "primary"])
def test_next_holder_waits_for_the_same_start(change, next_checks, tmp_path, caplog, monkeypatch):
    """An app that computes "an hour ago" has another `start` after each deploy."""

    async def identify_primary(link, timeout_s):
        return "promoted"

    async def scenario(server, writer, inbox):
        await add_at(writer, 1, 2)
        former = Held(inbox.kind, resource(server, start=at(5)))
        await former.until_open()
        await former.release()
        if change == "primary":
            monkeypatch.setattr(RedisLink, "identify_primary", identify_primary)
        start = at(9) if change == "start" else at(5)
        held = Held(inbox.kind, resource(server, start=start), checkpoint=former.checkpoint)
        await next_checks()
        await add_at(writer, 6)
        await next_checks()
        await held.release()

        assert (inbox.numbers, warnings(caplog)) == ([6], [])

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("next_checks", ["Redis 7"], indirect=True)
def test_stream_that_is_created_during_a_move_has_lost_nothing(next_checks, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        former = Held(inbox.kind, resource(server, start=at(5)))
        await next_checks()
        await former.release()
        await add_at(writer, 6)
        held = Held(inbox.kind, resource(server, start=at(5)), checkpoint=former.checkpoint)
        await next_checks()
        await held.release()

        assert (inbox.numbers, warnings(caplog)) == ([6], [])

    run_scenario(tmp_path, scenario)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(("before", "after", "expected"), [([2], [6], [6, 1]), ([2], [5], [1]), ([5], [], [1])])
def test_replacement_is_noticed_once_the_start_was_reached(before, after, expected, next_checks, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        await add_at(writer, *before)
        former = Held(inbox.kind, resource(server, start=at(5)))
        await former.until_open()
        await add_at(writer, *after)
        await next_checks()
        await former.release()
        await writer.delete("orders")
        await add_at(writer, 1)
        held = Held(inbox.kind, resource(server, start=at(5)), checkpoint=former.checkpoint)
        await next_checks()
        await held.release()

        assert (inbox.numbers, warnings(caplog)) == (expected, ["stream.replaced"])

    run_scenario(tmp_path, scenario)


def test_stream_that_was_recreated_with_later_ids_is_reported(next_checks, tmp_path, caplog):
    """A position that began as an entry id has no number, so only the missing entry shows the loss."""

    async def scenario(server, writer, inbox):
        await add_at(writer, 1, 2, 3)
        checkpoint = msgspec.msgpack.encode({"marks": {"orders": [at(2), 0]}})
        await writer.delete("orders")
        await add_at(writer, 4)
        held = Held(inbox.kind, resource(server, start=at(1)), checkpoint=checkpoint)
        await next_checks()
        await held.release()

        assert (inbox.numbers, warnings(caplog)) == ([4], ["stream.entries_lost"])

    run_scenario(tmp_path, scenario)
