"""What becomes of a failed message without `on_error`: the decision for live feeds, and whole nodes in virtual time."""

from __future__ import annotations

import asyncio
import sqlite3
import ssl

import psycopg
import pytest

from pydrm import ConfigurationError, Permanent, Reconnect, Temporary, Unavailable
from pydrm.handlers.delivery.live_feeds import RETRIES_S, Drop, History, LiveFailure, decide_drop
from tests.handlers.delivery.feed import Feed
from tests.real_kinds.cluster import with_cluster

TEN = [*range(10)]

each_kind = pytest.mark.parametrize("kind", ["websocket", "http_stream", "redis_pubsub"])


class SdkError(Exception):
    pass


def failure(*errors, **facts):
    return LiveFailure(errors=frozenset(errors), **facts)


def drops(*failures):
    """Return the decision about each of the *failures* of one hold."""
    history, decided = History(), []
    for one in failures:
        drop, history = decide_drop(history, one)
        decided.append(drop)
    return decided


# --- the decision ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "error",
    [KeyError, ValueError, ConfigurationError, sqlite3.IntegrityError, psycopg.errors.InvalidTextRepresentation],
)
def test_bad_data_is_dropped_at_once(error):
    assert drops(failure(error)) == [Drop.BAD_DATA]


def test_complaint_of_the_server_is_dropped_at_once():
    assert drops(failure(Temporary, blames_server=True)) == [Drop.BAD_DATA]


@pytest.mark.parametrize("errors", [[SdkError], [ssl.SSLCertVerificationError], [KeyError, ConnectionError]], ids=str)
def test_error_that_may_be_an_outage_is_retried_for_a_limited_time(errors):
    waits = [0, RETRIES_S - 1, RETRIES_S]

    assert drops(*(failure(*errors, waited_s=one) for one in waits)) == [None, None, Drop.TIMED_OUT]


@pytest.mark.parametrize("error", [ConnectionError, TimeoutError, Temporary, Unavailable, psycopg.OperationalError])
def test_outage_is_waited_out_although_the_queue_fills(error):
    assert drops(failure(error, endangers_others=True)) == [None]


@pytest.mark.parametrize("error", [ConnectionError, Temporary, psycopg.OperationalError])
def test_certain_outage_is_waited_out_although_the_connection_is_lost(error):
    assert drops(failure(error, is_disconnected=True)) == [None]


@pytest.mark.parametrize(
    "error", [TimeoutError, psycopg.errors.QueryCanceled, psycopg.errors.ProgramLimitExceeded, SdkError]
)
def test_lost_connection_costs_an_outage_one_message(error):
    urgent = failure(error, is_disconnected=True)

    assert drops(failure(error), urgent, urgent, urgent) == [None, Drop.ENDANGERS_OTHERS, None, None]


def test_unknown_error_endangers_others_once_and_then_counts_as_an_outage():
    urgent = failure(SdkError, endangers_others=True)

    assert drops(urgent, urgent, urgent) == [Drop.ENDANGERS_OTHERS, None, None]


def test_end_of_an_outage_does_not_blame_its_error():
    urgent = failure(SdkError, endangers_others=True)
    later = [failure(SdkError, follows_success=True), urgent]

    assert drops(urgent, urgent, *later) == [Drop.ENDANGERS_OTHERS, None, None, Drop.ENDANGERS_OTHERS]


@pytest.mark.parametrize(
    ("error", "has_successor", "again"),
    [(SdkError, True, Drop.ONLY_SOME_FAIL), (SdkError, False, None), (TimeoutError, True, None)],
    ids=["unknown", "quiet feed", "outage"],
)
def test_unknown_error_is_blamed_if_the_waiting_message_works(error, has_successor, again):
    first = failure(error, waited_s=RETRIES_S, has_successor=has_successor)

    assert drops(first, failure(error, follows_success=True)) == [Drop.TIMED_OUT, again]


def test_blamed_error_that_fails_every_message_is_waited_out():
    blame = [failure(SdkError, waited_s=RETRIES_S), failure(SdkError, follows_success=True)]
    outage = [failure(SdkError)] * 10 + [failure(SdkError, waited_s=RETRIES_S), failure(SdkError)]

    decided = drops(*blame, *outage, failure(SdkError, follows_success=True))

    assert decided[1:] == [*[Drop.ONLY_SOME_FAIL] * 10, None, Drop.TIMED_OUT, None, Drop.ONLY_SOME_FAIL]


def test_last_chance_drops_without_blame():
    last = failure(SdkError, is_last_chance=True)

    assert drops(last, failure(SdkError, follows_success=True)) == [Drop.CLOSING, None]


# --- live feeds ------------------------------------------------------------------------------------------------------


async def start(cluster, error, is_bad, kind="websocket", **options):
    """Open a feed whose callback raises *error* while *is_bad* accepts the data."""

    async def work(message):
        if is_bad(message.data):
            raise error

    feed = await Feed(cluster, kind).start(on_message="default", **options)
    feed.work = work
    return feed


def failures(feed):
    return feed.drm._built_in.counts.callback_failures


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("error", [ConnectionError, SdkError])
@each_kind
@with_cluster
async def test_outage_loses_nothing(cluster, kind, error):
    back_at = cluster.clock.now() + 10
    feed = await start(cluster, error, lambda data: cluster.clock.now() < back_at, kind)

    await feed.send(TEN)

    await asyncio.sleep(16)
    assert (feed.handled, failures(feed)) == (TEN, 0)


@pytest.mark.sampled(every=3)
@each_kind
@with_cluster
async def test_bad_message_is_counted_and_logged_with_its_reason(cluster, kind):
    feed = await start(cluster, KeyError, lambda data: data == 0, kind)

    await feed.send(TEN)

    [record] = cluster.logged("callback.failed")
    assert (feed.started, feed.handled, failures(feed)) == (TEN, TEN[1:], 1)
    assert "is dropped, because the error blames its data" in record


@pytest.mark.costly
@pytest.mark.parametrize("error", [sqlite3.OperationalError, SdkError])
@with_cluster
async def test_message_that_always_fails_does_not_end_the_feed(cluster, error):
    feed = await start(cluster, error, lambda data: data == 0)

    await feed.send(TEN)

    await asyncio.sleep(RETRIES_S + 6)
    assert (feed.handled, failures(feed)) == (TEN[1:], 1)


@with_cluster
async def test_long_delay_waits_for_an_outage_as_long_as_other_errors(cluster, monkeypatch):
    monkeypatch.setattr("pydrm.handlers.delivery.live_feeds.RETRIES_S", 8)
    back_at = cluster.clock.now() + 14
    feed = await start(cluster, Temporary("throttled", delay=600), lambda data: cluster.clock.now() < back_at)

    await feed.send(TEN)

    await asyncio.sleep(20)
    assert (feed.handled, failures(feed)) == (TEN[1:], 1)


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("danger", ["stop", "overlapping move", "lost connection", "full queue"])
@with_cluster
async def test_unknown_error_does_not_cost_the_later_messages(cluster, danger):
    options = {"when_full": "drop_oldest", "queue": 12} if danger == "full queue" else {}
    is_move = danger == "overlapping move"
    feed = await start(cluster, SdkError, lambda data: data in (0, 5), has_peer=is_move, overlap=is_move, **options)
    counts = feed.drm._built_in.counts
    await feed.send(TEN)

    if danger == "stop":
        await feed.drm.stop()
    elif is_move:
        await feed.drm.move("r", "b")
    elif danger == "lost connection":
        feed.connections[0].abort()

    await asyncio.sleep(6)
    assert (feed.handled, counts.callback_failures, feed.dropped) == ([1, 2, 3, 4, 6, 7, 8, 9], 2, 0)


@with_cluster
async def test_message_that_always_times_out_does_not_keep_the_feed_disconnected(cluster):
    feed = await start(cluster, TimeoutError, lambda data: data == 0)
    await feed.send(TEN)

    feed.connections[0].abort()

    await asyncio.sleep(10)
    assert (feed.handled, failures(feed), len(feed.connections)) == (TEN[1:], 1, 2)


@each_kind
@with_cluster
async def test_gap_is_logged_if_the_connection_is_lost_during_an_outage(cluster, kind):
    back_at = cluster.clock.now() + 30
    feed = await start(cluster, ConnectionError, lambda data: cluster.clock.now() < back_at, kind)
    await feed.send(TEN)
    await asyncio.sleep(10)
    assert cluster.logged("message.lost") == []

    feed.connections[0].abort()

    await asyncio.sleep(15)
    [beginning] = cluster.logged("message.lost")
    await asyncio.sleep(15)
    [_, end] = cluster.logged("message.lost")
    assert "what the server sends until then is lost" in beginning and "has missed at least" in end
    assert (feed.handled, len(feed.connections)) == (TEN, 2)


@with_cluster
async def test_no_gap_is_logged_for_a_feed_that_resumes(cluster):
    back_at = cluster.clock.now() + 20
    feed = await start(cluster, ConnectionError, lambda data: cluster.clock.now() < back_at, checkpoint_field="n")
    await feed.send([b'{"n": 1}'])

    feed.connections[0].abort()

    await asyncio.sleep(30)
    assert (feed.handled, cluster.logged("message.lost")) == ([{"n": 1}], [])


@pytest.mark.parametrize("callback", ["default", "retry"])
@with_cluster
async def test_failed_reply_drops_only_its_own_message(cluster, callback):
    async def reply_to_first(message):
        if message.data == 0:
            await asyncio.sleep(1)
            await message.reply("0")

    feed = await Feed(cluster).start(on_message=callback)
    feed.work = reply_to_first
    await feed.send(TEN)

    feed.connections[0].abort()

    await asyncio.sleep(3)
    assert (feed.handled, failures(feed), feed.dropped) == (TEN[1:], 1, 0)


@with_cluster
async def test_reconnect_in_a_task_group_replaces_the_connection(cluster):
    feed = await start(cluster, ExceptionGroup("tasks", [Reconnect("expired")]), lambda data: True)

    await feed.send([0])

    await asyncio.sleep(6)
    assert (feed.started, len(feed.connections)) == ([0], 2)


# --- feeds that resume -----------------------------------------------------------------------------------------------


async def send_positions(feed, *numbers):
    await feed.send(b'{"n": %d}' % number for number in numbers)


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (KeyError("price"), "; if it can never succeed, skip it: raise Permanent or set the checkpoint"),
        (sqlite3.IntegrityError("UNIQUE"), "; allow for repeats, as with ON CONFLICT DO NOTHING; for bad data, raise"),
        (ExceptionGroup("writes", [psycopg.errors.UniqueViolation()]), "; allow for repeats"),
    ],
    ids=["bug", "repeat", "repeat in a group"],
)
@with_cluster
async def test_stall_names_the_message_the_error_and_the_remedy(cluster, error, remedy):
    feed = await start(cluster, error, lambda data: data["n"] == 2, checkpoint_field="n")

    await send_positions(feed, 1, 2, 3)

    await asyncio.sleep(3)
    detail = feed.drm.resource("r")["detail"]
    record = next(one for one in cluster.records if one.event_name == "callback.failed")
    cause = getattr(error, "exceptions", [error])[0]
    for text in (detail, cluster.format(record)):
        assert "the message at 2" in text and type(cause).__name__ in text and remedy in text
    assert (feed.handled, feed.handle.hold.last_checkpoint) == ([{"n": 1}], 1)


@pytest.mark.parametrize("source", ["event id", "note_checkpoint", "resume_from"])
@with_cluster
async def test_bug_stalls_any_feed_with_a_position(cluster, source):
    kind = "http_stream" if source == "event id" else "websocket"
    feed = await start(cluster, KeyError, lambda data: data == 1, kind)
    feed.has_ids = True
    if source != "event id":
        getattr(feed.handle.hold, source)(0)

    await feed.send([0, 1, 2])

    await asyncio.sleep(3)
    assert (feed.handled, failures(feed)) == ([0], 0)


@pytest.mark.parametrize(
    ("error", "options"),
    [(Permanent("no price"), {}), (KeyError, {"when_full": "drop_oldest"})],
    ids=["Permanent", "drop_oldest"],
)
@with_cluster
async def test_position_passes_a_failed_message_if_the_app_says_so(cluster, error, options):
    feed = await start(cluster, error, lambda data: data["n"] == 1, checkpoint_field="n", **options)

    await send_positions(feed, 1, 2)

    assert (feed.handle.hold.last_checkpoint, failures(feed)) == (2, 1)


@with_cluster
async def test_failing_heartbeat_does_not_stall_a_feed_with_positions(cluster):
    feed = await start(cluster, KeyError, lambda data: "n" not in data, checkpoint_field="n")

    await feed.send([b"{}", b'{"n": 1}'])

    assert (feed.handled, failures(feed)) == ([{"n": 1}], 1)


@with_cluster
async def test_failed_reply_does_not_skip_the_first_position(cluster):
    async def reply(message):
        await asyncio.sleep(1)
        if message.data["n"] == 1:
            await message.reply("1")

    feed = await Feed(cluster).start(on_message="default", checkpoint_field="n")
    feed.work = reply
    await send_positions(feed, 1, 2)

    feed.connections[0].abort()

    await asyncio.sleep(6)
    assert (feed.handled, feed.handle.hold.last_checkpoint, len(feed.connections)) == ([], None, 2)
