"""Entries that a real redis-server removes while their stream is being read."""

import attrs
import pytest

from pydrm.handlers.redis.position import StreamInfo
from pydrm.testing.held.handle import Held
from tests.handlers.redis.streams import add, read, resource, run_scenario
from tests.support.waiting import until


def reported(caplog):
    """Return the number that each warning about a loss begins with."""
    return [text.split()[0] for text in caplog.messages if "before they were read" in text]


async def finish(held, writer, inbox, last):
    """Wait for the entry *last* and for the check after it, and release the stream."""
    await until(lambda: last in inbox.numbers)
    await add(writer, 999)
    await until(lambda: 999 in inbox.numbers)
    await held.release()


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("checks_after", [[1], [11], [1, 11]])
@pytest.mark.parametrize("start", ["$", "0"])
def test_trim_during_a_callback_is_reported_once(start, checks_after, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        async def overflow(number, entry):
            if number == 1:
                await add(writer, *range(2, 12), maxlen=3, approximate=False)

        held = read(server, inbox, overflow, start=start, checks_after=checks_after)
        await held.until_open()
        await add(writer, 1)
        await finish(held, writer, inbox, 11)

        assert inbox.numbers == [1, 9, 10, 11, 999]
        assert (inbox.kind.counts.cut_off_entries, reported(caplog)) == (7, ["7"])

    run_scenario(tmp_path, scenario)


def test_trim_is_reported_by_a_reader_that_never_catches_up(tmp_path, caplog):
    async def scenario(server, writer, inbox):
        async def stay_ahead(number, entry):
            if number == 1:
                await add(writer, *range(2, 12), maxlen=3, approximate=False)
            else:
                await add(writer, number + 3)

        held = read(server, inbox, stay_ahead, count=1, checks_after=range(9, 1000))
        await held.until_open()
        await add(writer, 1)
        await until(lambda: 20 in inbox.numbers)
        await held.release()

        assert reported(caplog) == ["7"]

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize(("checks_after", "expected"), [([11], ["3", "4"]), ([1, 11], ["7"])])
def test_trim_beyond_the_end_that_was_seen_is_counted_exactly(checks_after, expected, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        async def overflow(number, entry):
            if number == 1:
                await add(writer, *range(5, 12), maxlen=3, approximate=False)

        await add(writer, 1, 2, 3, 4)
        held = read(server, inbox, overflow, start="0", count=1, checks_after=checks_after)
        await finish(held, writer, inbox, 11)

        assert reported(caplog) == expected

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("checks_after", [[], [1]])
def test_only_one_of_several_holders_reports_a_trim(checks_after, tmp_path, caplog):
    async def scenario(server, writer, inbox):
        async def overflow(number, entry):
            await add(writer, 2, 3, maxlen=0, approximate=False)

        held = read(server, inbox, overflow, checks_after=checks_after)
        await held.until_open()
        await add(writer, 1)
        await until(lambda: inbox.numbers == [1] and len(reported(caplog)) == len(checks_after))
        await held.release()
        for _ in range(2):
            held = Held(inbox.kind, resource(server), checkpoint=held.checkpoint)
            await held.until_open()
            await held.release()

        assert reported(caplog) == ["2"]

    run_scenario(tmp_path, scenario)


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize("has_counts", [True, False], ids=["Redis 7", "Redis 6"])
@pytest.mark.parametrize("start", ["$", "0", "1-1"])
def test_callback_that_deletes_its_entries_causes_no_warning(start, has_counts, tmp_path, caplog, monkeypatch):
    """The next entry always waits already, and the backlog has a hole."""
    if not has_counts:
        parse = StreamInfo.of
        monkeypatch.setattr(StreamInfo, "of", lambda reply: attrs.evolve(parse(reply), added=0))

    async def scenario(server, writer, inbox):
        async def delete(number, entry):
            await writer.xdel("orders", "1-1", entry.entry_id)
            if 5 <= number < 15:
                await add(writer, number + 1)

        await add(writer, 1, id="1-1")
        ids = await add(writer, 2, 3, 4)
        await writer.xdel("orders", ids[1])
        held = read(server, inbox, delete, start=start)
        await held.until_open()
        await add(writer, 5)
        await finish(held, writer, inbox, 15)

        assert (inbox.kind.counts.cut_off_entries, reported(caplog)) == (0, [])

    run_scenario(tmp_path, scenario)


def test_entries_are_counted_after_the_backlog_of_a_given_start(tmp_path, caplog):
    async def scenario(server, writer, inbox):
        async def overflow(number, entry):
            if number == 3:
                await add(writer, *range(4, 12), maxlen=3, approximate=False)

        ids = await add(writer, 1, 2, 3)
        held = read(server, inbox, overflow, start=ids[1])
        await finish(held, writer, inbox, 11)

        assert reported(caplog) == ["5"]

    run_scenario(tmp_path, scenario)
