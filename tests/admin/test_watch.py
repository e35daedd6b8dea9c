"""`GET /v1/watch`, which the admin page reads."""

import asyncio
import contextlib
import json
import threading
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from pydrm.admin import AdminServer
from pydrm.admin.routes import watch
from pydrm.core.state.records.resource import Resource
from tests.admin.fake_manager import FakeManager

PATIENCE_S = 60


@pytest.fixture(autouse=True)
def _look_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "INTERVAL_S", 0.01)


async def look(answer: aiohttp.ClientResponse) -> tuple[list[Any], dict[str, Any]]:
    """Return the resources and the last line of the next snapshot."""
    resources: list[Any] = []
    async with asyncio.timeout(PATIENCE_S):
        while True:
            line = json.loads(await answer.content.readline())
            if "status" in line:
                return resources, line
            resources += line["resources"]


def test_first_snapshot_is_complete_and_later_ones_are_deltas() -> None:
    manager = FakeManager()
    count = watch.ROWS_MAX + 1
    manager.kept = {f"r{number}": Resource(f"r{number}", kind="websocket") for number in range(count)}

    async def main() -> None:
        async with (
            AdminServer(manager, "127.0.0.1:0") as server,
            aiohttp.ClientSession(server.url, read_bufsize=2**20) as session,  # a line has to fit
            session.get("/v1/watch") as response,
        ):
            resources, last = await look(response)
            assert resources == manager.resources()
            assert last["status"] == manager.status()
            assert last["gone"] == last["budgets"] == []
            assert [row["event_id"] for row in last["failed"]] == ["evt_7", "evt_8"]

            manager.paused["r7"] = "for a while"
            del manager.kept[f"r{count - 1}"]
            while not (changed := await look(response))[0]:
                pass
            resources, last = changed
            assert [(row["id"], row["state"]) for row in resources] == [("r7", "paused")]
            assert last["gone"] == [f"r{count - 1}"]
            assert "failed" not in last

    asyncio.run(main())


def test_stream_asks_proxies_not_to_buffer_it() -> None:
    async def main() -> None:
        async with (
            AdminServer(FakeManager(), "127.0.0.1:0") as server,
            aiohttp.ClientSession(server.url) as session,
            session.get("/v1/watch") as response,
        ):
            assert response.headers["X-Accel-Buffering"] == "no"

    asyncio.run(main())


def test_stopping_the_server_ends_open_streams() -> None:
    async def main() -> None:
        server = AdminServer(FakeManager(), "127.0.0.1:0")
        await server.start()
        async with aiohttp.ClientSession(server.url) as session, session.get("/v1/watch") as response:
            await look(response)

            await server.stop()

            async with asyncio.timeout(PATIENCE_S):
                with contextlib.suppress(aiohttp.ClientError):
                    await response.read()

    asyncio.run(main())


def test_a_slow_snapshot_does_not_silence_the_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """With this share, any snapshot counts as slow."""
    monkeypatch.setattr(watch, "CPU_SHARE_MAX", 1e-12)
    monkeypatch.setattr(watch, "INTERVAL_MAX_S", 0.01)

    async def main() -> list[dict[str, Any]]:
        async with asyncio.timeout(PATIENCE_S), contextlib.aclosing(watch.Watch(FakeManager()).lines()) as lines:
            return [await anext(lines) for _ in range(3)]

    assert ["status" in line for line in asyncio.run(main())] == [True] * 3


def test_a_new_client_does_not_get_the_snapshot_of_one_that_left_long_ago() -> None:
    manager = FakeManager()

    async def main() -> dict[str, Any]:
        shared = watch.Watch(manager)
        async with contextlib.aclosing(shared.lines()) as lines:
            await anext(lines)
        manager.has_majority = False
        await asyncio.sleep(shared._next_snapshot_at - asyncio.get_running_loop().time() + 0.01)
        async with contextlib.aclosing(shared.lines()) as lines:
            return await anext(lines)

    assert asyncio.run(main())["status"]["health"] == "no quorum"


def test_empty_lines_are_sent_while_the_next_snapshot_is_far_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """The page treats a silent node as hung, and would reload all resources."""
    monkeypatch.setattr(watch, "INTERVAL_S", 3600)
    monkeypatch.setattr(watch, "INTERVAL_MAX_S", 3600)
    monkeypatch.setattr(watch, "KEEPALIVE_S", 0.01)

    async def main() -> list[dict[str, Any]]:
        async with asyncio.timeout(PATIENCE_S), contextlib.aclosing(watch.Watch(FakeManager()).lines()) as lines:
            return [await anext(lines) for _ in range(3)]

    assert asyncio.run(main())[1:] == [{"resources": []}] * 2


def test_resources_are_not_counted_on_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    manager = FakeManager()
    monkeypatch.setattr(manager, "status", lambda: {"thread": threading.get_ident()})

    async def main() -> dict[str, Any]:
        async with contextlib.aclosing(watch.Watch(manager).lines()) as lines:
            return await anext(lines)

    assert asyncio.run(main())["status"]["thread"] != threading.get_ident()


@pytest.mark.parametrize(
    ("name", "content"), [("admin", "other"), ("reader", "reader\nadmin")], ids=["deleted", "demoted"]
)
def test_stream_ends_when_its_token_loses_access(name: str, content: str, tmp_path: Path) -> None:
    manager = FakeManager()
    for token in ("admin", "reader"):
        (tmp_path / token).write_text(token)

    async def main() -> None:
        files = {"token_file": tmp_path / "admin", "read_token_file": tmp_path / "reader"}
        async with AdminServer(manager, "127.0.0.1:0", **files) as server, aiohttp.ClientSession(server.url) as session:
            revoked, kept = [
                await session.get("/v1/watch", headers={"Authorization": f"Bearer {token}"})
                for token in ("admin", "reader")
            ]
            await look(revoked)

            (tmp_path / "new").write_text(content)
            (tmp_path / "new").replace(tmp_path / name)
            manager.kept["later"] = Resource("later", kind="websocket")

            async with asyncio.timeout(PATIENCE_S):
                assert b"later" not in await revoked.read()
                while "later" not in [row["id"] for row in (await look(kept))[0]]:
                    pass

    asyncio.run(main())


def test_client_that_leaves_at_once_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with AdminServer(FakeManager(), "127.0.0.1:0") as server:
            host, _, port = server.url.removeprefix("http://").partition(":")
            for _ in range(20):
                _, writer = await asyncio.open_connection(host, int(port))
                writer.write(f"GET /v1/watch HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n".encode())
                writer.close()
            async with aiohttp.ClientSession(server.url) as session, session.get("/v1/watch") as response:
                await look(response)

    asyncio.run(main())

    assert [record.getMessage() for record in caplog.records if record.exc_info] == []
