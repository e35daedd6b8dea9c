"""A source that is one decorated function."""

import asyncio
import functools
import threading
import uuid

import pytest

from pydrm import ClusterRefused, ConfigurationError, HttpPoll, InvalidResource, Resource
from tests.sources.build import entry, ids, manager, run_scenario


def idle(id, **fields):
    return Resource(id, kind="idle", **fields)


def nothing():
    return []


def returning(rows):
    return [idle(id) for id in rows]


def yielding(rows):
    yield from map(idle, rows)


async def returning_later(rows):
    return [entry(id) for id in rows]


async def yielding_later(rows):
    for id in rows:
        yield idle(id)


def wrapped(function):
    """Like a decorator that hides whether its function is async."""
    return lambda rows: function(rows)


@pytest.mark.parametrize(
    "function",
    [returning, yielding, returning_later, yielding_later, wrapped(returning_later), wrapped(yielding_later)],
)
def test_cluster_follows_the_function_down_to_its_last_row(function):
    async def scenario():
        drm, rows = manager(), ["r1", "r2"]
        accounts = drm.source("accounts")(functools.partial(function, rows))

        async with drm:
            for rows[:] in (["r1", "r2"], ["r3"], []):
                result = await drm.refresh(accounts)
                assert (ids(drm), result.detail) == (rows, "")

    run_scenario(scenario)


def test_sync_generator_runs_in_one_thread_off_the_loop():
    threads = []

    async def scenario():
        drm = manager()

        @drm.source("accounts")
        def accounts():
            yield idle("r1")
            threads.append(threading.current_thread())

        async with drm:
            await drm.refresh("accounts")
            await drm.refresh(id=accounts)

    run_scenario(scenario)
    assert len(threads) >= 2
    assert len(set(threads)) == 1
    assert threads[0] is not threading.current_thread()


@pytest.mark.parametrize(
    ("count", "options", "withheld"),
    [(10, {}, 0), (11, {}, 11), (2, {"max_shrink": 0.5}, 2), (2, {"allow_empty": False}, 2)],
)
def test_guard_spares_a_few_removals_unless_it_is_configured(count, options, withheld):
    async def scenario():
        drm, rows = manager(), [f"r{number}" for number in range(count)]
        drm.source("accounts", **options)(lambda: returning(rows))

        async with drm:
            await drm.refresh("accounts")
            rows.clear()

            assert (await drm.refresh("accounts")).withheld == withheld
            assert len(ids(drm)) == withheld

    run_scenario(scenario)


def _breaks_half_way():
    yield idle("r2")
    raise OSError("the database is down")


@pytest.mark.parametrize(
    ("broken", "text"), [(lambda: None, "must yield resources, or return a list"), (_breaks_half_way, "OSError")]
)
def test_broken_function_changes_nothing(broken, text):
    async def scenario():
        drm, functions = manager(), [lambda: [idle("r1")]]
        drm.source("accounts")(lambda: functions[-1]())

        async with drm:
            await drm.refresh("accounts")
            functions.append(broken)

            with pytest.raises(ClusterRefused, match=text):
                await drm.refresh("accounts")
            assert ids(drm) == ["r1"]

    run_scenario(scenario)


def test_refresh_waits_until_a_new_cluster_has_the_source():
    async def scenario():
        drm = manager()
        drm.source("accounts")(lambda: [idle("r1")])
        starting = asyncio.create_task(drm.start())
        try:
            while drm._node is None:
                await asyncio.sleep(0)
            await drm.refresh("accounts")

            assert ids(drm) == ["r1"]
        finally:
            await starting
            await drm.stop()

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("register", "error", "text"),
    [
        (lambda drm: drm.source(nothing), ConfigurationError, "needs a name"),
        (lambda drm: drm.source("")(nothing), ConfigurationError, "non-empty name"),
        (lambda drm: drm.source("http")(nothing), ConfigurationError, "source.http"),
        (lambda drm: drm.source("listed")(nothing), ConfigurationError, "already configured"),
        (lambda drm: drm.source("new")(returning), ConfigurationError, "must take no arguments"),
        (lambda drm: drm.source("new", pol=5)(nothing), InvalidResource, "pol"),
        (lambda drm: drm.source("new", poll=-1)(nothing), InvalidResource, "poll"),
        (lambda drm: drm.source("new", poll=1)(dict), ConfigurationError, "only for a function"),
    ],
)
def test_invalid_registration_is_rejected(register, error, text):
    with pytest.raises(error, match=text):
        register(manager(resources=[idle("listed")]))


def test_running_node_rejects_new_and_unregistered_functions():
    async def scenario():
        async with manager() as drm:
            with pytest.raises(ConfigurationError, match="before the node starts"):
                drm.source("late")(nothing)
            with pytest.raises(ConfigurationError, match="is not registered"):
                await drm.refresh(nothing)

    run_scenario(scenario)


@pytest.mark.parametrize(
    "bad", [{"id": "cat\n"}, {"id": None}, {"id": uuid.UUID(int=1)}, {"values": {"site": uuid.UUID(int=1)}}], ids=str
)
def test_row_that_a_typed_class_rejects_does_not_stop_the_deletion_of_another(bad):
    async def scenario():
        drm, rows = manager(), ["ann", "bob"]

        @drm.source("accounts")
        def accounts():
            yield HttpPoll(**{"id": "cat", "url": "http://127.0.0.1:1/", "interval": 60, **bad})
            yield from yielding(rows)

        async with drm:
            await drm.refresh(accounts)
            rows.remove("bob")
            result = await drm.refresh(accounts)

            assert (ids(drm), list(result.skipped)) == (["ann"], [str(bad.get("id", "cat"))])

    run_scenario(scenario)


def test_newest_rejection_is_reported_although_many_are_older():
    async def scenario():
        drm, rows = manager(), [*(idle(f"bad{number}", color=1) for number in range(30)), idle("ann")]
        drm.source("accounts")(rows.copy)

        async with drm:
            await drm.refresh("accounts")
            rows[-1] = idle("ann", color=1)
            for _ in range(2):
                result = await drm.refresh("accounts")
                assert (next(iter(result.skipped)), len(result.skipped)) == ("ann", 20)

    run_scenario(scenario)
