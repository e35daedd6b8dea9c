"""`refresh` and the mass-deletion guard on one node. tests/scenarios/simulation/test_refresh.py has failovers."""

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from pydrm import (
    Client,
    ClusterRefused,
    Hold,
    InvalidResource,
    Permanent,
    Refreshed,
    Resource,
    ResourceManager,
    Unavailable,
)
from pydrm.admin import AdminServer
from pydrm.admin.local_server import LocalServer
from pydrm.cli.main import main
from pydrm.errors import Temporary
from pydrm.manager.web.remote_node import RemoteNode
from tests.sources.build import entry, ids, manager, run_scenario, state
from tests.support.waiting import PATIENCE_S, until


class Table:
    """The rows behind a source. A fetch reads them, and then waits for `gate`."""

    def __init__(self, rows: str) -> None:
        self.set(rows)
        self.fetches = 0
        self.errors: list[Exception] = []
        self.gate = asyncio.Event()
        self.gate.set()

    def set(self, rows: str, *more: dict[str, Any]) -> None:
        self.rows = [*map(entry, rows), *more]

    async def fetch(self) -> list[dict[str, Any]]:
        self.fetches += 1
        if self.errors:
            raise self.errors.pop()
        rows = self.rows
        await self.gate.wait()
        return rows


@asynccontextmanager
async def synced(rows: str) -> AsyncIterator[tuple[ResourceManager, Table]]:
    """A node whose source "feed" never polls, and has applied a table with a row for each letter of *rows*."""
    drm, table = manager(sources=[Resource("feed", kind="source.table", poll=0)]), Table(rows)
    drm.source("table", type("Rows", (), {"fetch_resources": staticmethod(table.fetch)}))
    async with drm:
        await until(lambda: state(drm) == "open")
        yield drm, table


def refresh(drm: ResourceManager, *, force: bool = False) -> Awaitable[Refreshed]:
    return asyncio.create_task(drm.refresh("feed", force=force, timeout=PATIENCE_S))


def scenario(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:

    def run() -> None:  # pytest cannot mark a lambda
        run_scenario(test)

    return run


@scenario
async def test_the_list_is_applied_when_refresh_returns() -> None:
    async with synced("abc") as (drm, table):
        table.set("bcd")

        assert await refresh(drm) == Refreshed()
        assert ids(drm) == [*"bcd"]


@scenario
async def test_calls_during_a_fetch_share_the_next_one() -> None:
    async with synced("a") as (drm, table):
        table.gate.clear()
        first = refresh(drm)
        await until(lambda: table.fetches == 2)
        table.set("ab")
        later = [refresh(drm) for _ in range(500)]
        await asyncio.sleep(0)
        table.gate.set()

        await later[0]
        assert ids(drm) == [*"ab"]
        await asyncio.gather(first, *later)
        assert table.fetches == 3


@scenario
async def test_a_call_does_not_wait_for_the_response_to_an_earlier_one() -> None:
    async with synced("a") as (drm, table):
        table.gate.clear()
        calls = [refresh(drm, force=True)]
        await until(lambda: table.fetches == 2)
        for number in range(100):
            if number in (0, 10):
                calls.append(refresh(drm))
            await asyncio.sleep(0.01)
        table.gate.set()

        await asyncio.gather(*calls)
        assert table.fetches == 3


@scenario
async def test_only_new_changed_and_invalid_entries_are_validated_again() -> None:
    validated: list[str] = []

    class Checked:
        @staticmethod
        def validate(resource: Resource) -> None:
            validated.append(resource.id)
            if resource.get("color") == "none":
                raise InvalidResource("is unknown", resource=resource.id, field="color")

        def open(self, hold: Hold) -> None: ...

        def close(self, hold: Hold) -> None: ...

    def rows(**colors: str) -> list[dict[str, Any]]:
        return [entry(id, kind="checked", color=color) for id, color in colors.items()]

    async with synced("") as (drm, table):
        drm.handler("checked")(Checked)
        table.rows = rows(same="red", changed="red", invalid="none")
        await refresh(drm)
        validated.clear()
        table.rows = rows(same="red", changed="blue", invalid="none", new="red")

        assert "1 entry was skipped" in (await refresh(drm)).detail
        assert validated == ["changed", "invalid", "new"]


@scenario
async def test_a_failed_fetch_is_retried_and_three_are_an_error() -> None:
    async with synced("a") as (drm, table):
        table.set("ab")
        table.errors = [OSError("stale connection")]
        await refresh(drm)
        assert ids(drm) == [*"ab"]

        table.errors = [OSError("no database")] * 1000
        with pytest.raises(ClusterRefused, match=r"'feed' cannot be fetched: .*no database") as caught:
            await refresh(drm)
        assert caught.value.reason == "not-open"


@scenario
async def test_refresh_honours_the_delay_that_the_server_asked_for() -> None:
    async with synced("a") as (drm, table):
        table.errors = [Temporary("HTTP 429", delay=3600)]
        waiting = refresh(drm)
        await until(lambda: state(drm) == "retrying")

        with pytest.raises(Unavailable, match="HTTP 429"):
            await drm.refresh("feed", timeout=0.3)
        assert table.fetches == 2
        await drm.remove("feed")
        with pytest.raises(ClusterRefused, match="there is no source 'feed'"):
            await waiting


@scenario
async def test_what_cannot_be_refreshed_is_rejected_with_the_remedy() -> None:
    async with synced("a") as (drm, _):
        await drm.pause("feed")
        for id, text in [("x", "no source 'x'"), ("a", "refresh its source, 'feed'"), ("feed", "pydrm resume feed")]:
            with pytest.raises(ClusterRefused, match=text):
                await drm.refresh(id)


@scenario
async def test_refresh_uses_the_latest_definition_of_the_source() -> None:
    async with synced("a") as (drm, _):
        await drm.add(Resource("feed", kind="source.table", poll=0, defaults={"color": "red"}))
        await refresh(drm)

        assert drm.get("a") == Resource("a", kind="idle", color="red")


@scenario
async def test_the_guard_withholds_only_removals_until_they_are_confirmed() -> None:
    async with synced("abcd") as (drm, table):
        table.set("uvwxyz", entry("a", color="red"))

        assert [(await refresh(drm)).withheld for _ in range(3)] == [3, 3, 3]
        assert ids(drm) == [*"abcduvwxyz"]
        assert drm.get("a") == Resource("a", kind="idle", color="red")

        assert await refresh(drm, force=True) == Refreshed()
        assert ids(drm) == [*"auvwxyz"]
        table.set("a")
        assert (await refresh(drm)).withheld == 6


@scenario
async def test_the_correct_list_removes_what_a_wrong_one_added() -> None:
    async with synced("ab") as (drm, table):
        table.set("wxyz")
        await refresh(drm)
        table.set("ab")

        assert await refresh(drm) == Refreshed()
        assert ids(drm) == [*"ab"]


@pytest.mark.parametrize("between", [[{"name": "no id"}], [entry("a", color="red"), entry("b", color="red")]])
def test_other_wrong_lists_in_between_do_not_disarm_the_guard(between: list[dict[str, Any]]) -> None:
    async def run() -> None:
        async with synced("abcde") as (drm, table):
            for more in ([], between, []):
                table.set("tuvwxyz", *more)
                await refresh(drm)
            table.set("detuvwxyz")
            await refresh(drm)

            assert ids(drm) == [*"abcdetuvwxyz"]

    run_scenario(run)


@scenario
async def test_a_forced_refresh_that_timed_out_confirms_nothing_later() -> None:
    async with synced("ab") as (drm, table):
        table.gate.clear()
        table.set("")
        with pytest.raises(Unavailable):
            await drm.refresh("feed", force=True, timeout=0.1)
        later = refresh(drm)
        await asyncio.sleep(0.05)
        table.gate.set()

        assert (await later).withheld == 2


def test_add_warns_when_it_takes_a_resource_from_its_source(caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        async with synced("ab") as (drm, table):
            await drm.add(Resource("mine", kind="idle"))
            await drm.add(Resource("a", kind="idle"))
            table.set("b")
            await refresh(drm)
            assert ids(drm) == ["a", "b", "mine"]

    run_scenario(run)

    [warning] = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert "add takes 'a' away from the source 'feed'" in warning


@scenario
async def test_why_advises_refresh_for_a_failed_resource_of_a_source() -> None:
    async with synced("") as (drm, table):

        @drm.handler
        async def revoked(hold: Hold) -> None:
            raise Permanent("revoked")

        await drm.add(Resource("mine", kind="revoked"))
        table.set("", {"id": "a", "kind": "revoked"})
        await refresh(drm)
        await until(lambda: state(drm, "a") == "failed")

        assert "pydrm refresh feed" in drm.why("a")["remedy"]
        assert "add" not in drm.why("a")["remedy"]


@scenario
async def test_source_that_skips_entries_is_failing_until_they_are_corrected() -> None:
    async with synced("a") as (drm, table):
        table.errors.append(Temporary("down", origin="third_party"))
        table.set("ab", {"id": "bob", "kind": "websocket", "url": "example.com"})

        assert "1 entry was skipped" in (await refresh(drm)).detail
        await until(lambda: drm.resource("feed")["origin"] == "unknown")
        first = drm.resource("feed")
        assert (first["state"], first["cause"], ids(drm)) == (
            "open",
            "some entries of the list are invalid",
            ["a", "b"],
        )

        await refresh(drm)
        assert drm.resource("feed") == first
        table.set("ab")
        await refresh(drm)
        await until(lambda: drm.status()["failing"]["total"] == 0)


@pytest.mark.costly
@scenario
async def test_why_gives_the_redacted_reasons_of_the_first_skipped_entries() -> None:
    def error(id: str) -> str:
        with pytest.raises(ClusterRefused) as raised:
            drm.why(id)
        assert raised.value.reason == "not-found"
        return str(raised.value)

    async with synced("a") as (drm, table):
        urls = ("bob:hunter2@example.com/", "example.com/hunter2", "https://a/hunter2 ", "https://bob:hunter2/x@a")
        for url, padding in (*((url, "") for url in urls), ("example.com/?key=hunter2", "é" * 100)):
            ids = [f"r{number}{padding}" for number in range(100)]
            table.set("a", *({"id": id, "kind": "webhook", "url": url, "topics": "t"} for id in ids))
            await refresh(drm)
            await until(lambda: drm.status()["failing"]["total"])

            assert "the source feed skipped it" in error(ids[1]) and "url" in error(ids[1])
            assert "hunter2" not in error(ids[1])
            assert error(ids[20]) == f"there is no resource {ids[20]!r}"

        table.set("a", {"id": "other", "kind": "unknown"})
        await refresh(drm)
        assert "skipped" not in error(ids[1])


def test_refresh_works_through_the_client_and_the_cli(capsys: pytest.CaptureFixture[str]) -> None:
    async def run() -> None:
        async with synced("ab") as (drm, table), AdminServer(drm, "127.0.0.1:0") as server:

            async def pydrm(*arguments: str) -> int:
                return await asyncio.to_thread(main, ["refresh", "feed", "--admin", server.url, *arguments])

            table.set("")
            assert (await asyncio.to_thread(Client(server.url).refresh, "feed")).withheld == 2
            assert await pydrm() == 5
            assert "to confirm them: pydrm refresh feed --force" in capsys.readouterr().err
            assert await pydrm("--force", "--json") == 0
            assert json.loads(capsys.readouterr().out) == {
                "refreshed": "feed",
                "withheld": 0,
                "detail": "",
                "skipped": {},
            }
            assert ids(drm) == []

    run_scenario(run)


def test_a_web_worker_forwards_the_call_to_the_node(tmp_path: Path) -> None:
    async def run() -> None:
        async with synced("a") as (drm, table):
            server, remote = LocalServer(drm, tmp_path / "socket"), RemoteNode(tmp_path / "socket")
            server.open()
            table.set("b")
            try:
                assert (
                    await remote.call("", "refresh", ("feed",), {"force": True, "timeout": PATIENCE_S}) == Refreshed()
                )
            finally:
                remote.close()
                await server.close()
            assert ids(drm) == ["b"]

    run_scenario(run)
