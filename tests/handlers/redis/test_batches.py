"""A stream's callback with `batch=`, against a real redis-server."""

import asyncio

import pytest

from pydrm import Permanent, Temporary
from pydrm.testing.held.handle import Held
from tests.handlers.redis.streams import add, resource, run_scenario
from tests.support.waiting import until


def read(server, inbox, batch, store=None, **fields):
    """Hold the stream with a callback that awaits `store(numbers)`. Return the holder, and the numbers of each call."""
    calls = []

    async def receive(entries):
        numbers = [int(entry.data["n"]) for entry in entries]
        calls.append(numbers)
        if store is not None:
            await store(numbers)
        inbox.entries += entries

    inbox.callbacks.register("batches", receive, "retry", batch)
    return Held(inbox.kind, resource(server, on_message="batches", start="0", **fields)), calls


@pytest.mark.parametrize(("batch", "count"), [(3, 100), (100, 3)])
def test_batch_is_limited_by_its_size_and_by_count(batch, count, tmp_path):
    async def scenario(server, writer, inbox):
        await add(writer, *range(1, 8))
        held, calls = read(server, inbox, batch, count=count)
        await until(lambda: 7 in inbox.numbers)
        await held.release()

        assert calls == [[1, 2, 3], [4, 5, 6], [7]]

    run_scenario(tmp_path, scenario)


def test_batch_has_the_entries_of_one_stream(tmp_path):
    async def scenario(server, writer, inbox):
        await add(writer, 1, 2, stream="a")
        await add(writer, 3, 4, stream="b")
        held, calls = read(server, inbox, 10, streams=["a", "b"])
        await until(lambda: 4 in inbox.numbers)
        await held.release()

        assert calls == [[1, 2], [3, 4]]

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("error", [TimeoutError(), Temporary("too large", delay=0.01)])
def test_next_holder_resumes_after_the_half_that_succeeded(error, tmp_path):
    async def store(numbers):
        if len(numbers) > 2:
            raise error
        if 3 in numbers:
            await asyncio.Future()

    async def scenario(server, writer, inbox):
        await add(writer, 1, 2, 3, 4)
        former, calls = read(server, inbox, 4, store)
        await until(lambda: len(calls) >= 3)
        assert calls == [[1, 2, 3, 4], [1, 2], [3, 4]]

        await former.end_lease()
        following = Held(inbox.kind, resource(server), checkpoint=former.checkpoint)
        await until(lambda: 4 in inbox.numbers)
        await following.release()

        assert inbox.numbers == [1, 2, 3, 4]

    run_scenario(tmp_path, scenario)


def test_rejected_and_undecodable_entries_are_skipped_and_not_taken_for_trimmed(tmp_path):
    async def store(numbers):
        if 3 in numbers:
            raise Permanent("no such order")

    async def scenario(server, writer, inbox):
        await add(writer, 1, '{"cut off', 2, 3, 4)
        held, _ = read(server, inbox, 10, store, decode="json")
        await until(lambda: 4 in inbox.numbers)
        await held.release()

        counts = inbox.kind.counts
        assert inbox.numbers == [1, 2, 4]
        assert (counts.undecodable_messages, counts.cut_off_entries) == (1, 0)

    run_scenario(tmp_path, scenario)


def test_trim_during_a_batch_is_counted(tmp_path):
    async def scenario(server, writer, inbox):
        async def store(numbers):
            await writer.xtrim("orders", maxlen=2, approximate=False)

        await add(writer, *range(1, 11))
        held, calls = read(server, inbox, 3, store, count=3)
        await until(lambda: 10 in inbox.numbers)
        await held.release()

        assert (calls, inbox.kind.counts.cut_off_entries) == ([[1, 2, 3], [9, 10]], 5)

    run_scenario(tmp_path, scenario)
