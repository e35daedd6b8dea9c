"""Every built-in source passes the conformance suite, and the suite detects nonconforming sources."""

import asyncio
import json
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from pydrm import Resource, Websocket
from pydrm.testing.conformance import check_source
from pydrm.testing.ports import Ports


class Listed:
    """A list with two fixed entries and one that differs after each change."""

    def __init__(self) -> None:
        self._changes = 0

    def ids(self) -> Collection[str]:
        return ["first", "second", f"after change {self._changes}"]

    def entries(self) -> list[dict[str, Any]]:
        return [{"id": id, "kind": "websocket"} for id in self.ids()]

    async def change(self) -> None:
        self._changes += 1

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    def is_held(self) -> bool:
        return False


class Site(Listed):
    """The list is served by an HTTP server on its own port, which knows its connected clients."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self.port = port
        self._runner: web.AppRunner | None = None

    async def start(self) -> None:
        app = web.Application()
        app.router.add_get("/", self._answer)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port).start()

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    def is_held(self) -> bool:
        return self._runner is not None and self._runner.server is not None and bool(self._runner.server.connections)

    async def _answer(self, request: web.Request) -> web.Response:
        return web.json_response({"data": self.entries()}, headers={"ETag": f'"{self._changes}"'})


class Written(Listed):
    """The list is a file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path

    async def start(self) -> None:
        self._write()

    async def stop(self) -> None:
        self._path.unlink(missing_ok=True)

    async def change(self) -> None:
        await super().change()
        self._write()

    def _write(self) -> None:
        new = self._path.with_suffix(".new")
        new.write_text(json.dumps(self.entries()))
        new.rename(self._path)


def test_http_source_conforms() -> None:
    with Ports() as ports:
        site = Site(ports.reserve())
        feed = Resource("feed", kind="source.http", url=f"http://127.0.0.1:{site.port}/", poll=0.05)
        refused = [(Resource("feed", kind="source.http", url="ftp://x"), "url")]
        asyncio.run(check_source(None, feed, site, refused=refused))


def test_file_source_conforms(tmp_path: Path) -> None:
    path = tmp_path / "list.json"
    feed = Resource("feed", kind="source.file", path=str(path), poll=0.05)
    refused = [(Resource("feed", kind="source.file", path="list.json"), "path")]
    asyncio.run(check_source(None, feed, Written(path), refused=refused))


class Database(Listed):
    """
    Attributes:
        works: Whether the list can be read.
        readers: The plugins that have it open.
    """

    def __init__(self) -> None:
        super().__init__()
        self.works = False
        self.readers: set[object] = set()

    async def start(self) -> None:
        self.works = True

    async def stop(self) -> None:
        self.works = False

    def is_held(self) -> bool:
        return bool(self.readers)


class Customers:
    """A conforming source that reads its list from `database`."""

    database: Database

    def setup(self, config: Mapping[str, Any], api: Any) -> None:
        self.database.readers.add(self)

    def fetch_resources(self) -> list[dict[str, Any]]:
        if not self.database.works:
            raise ConnectionError("the database is away")
        return self.database.entries()

    def tear_down(self) -> None:
        self.database.readers.discard(self)


class Ashamed(Customers):
    """Returns an empty list on any error."""

    def fetch_resources(self) -> list[dict[str, Any]]:
        return self.database.entries() if self.database.works else []


class Frugal(Customers):
    """Fetches once."""

    def fetch_resources(self) -> list[dict[str, Any]]:
        self.fetched = getattr(self, "fetched", None) or super().fetch_resources()
        return self.fetched


class Untidy(Customers):
    """Never closes what it opened."""

    def tear_down(self) -> None: ...


class Careless(Customers):
    """Returns its entries without their ids."""

    def fetch_resources(self) -> list[dict[str, Any]]:
        return [{"name": entry["id"]} for entry in super().fetch_resources()]


class Brave(Customers):
    """Hides its errors."""

    def fetch_resources(self) -> list[dict[str, Any]]:
        return super().fetch_resources() if self.database.works else None  # type: ignore[return-value]


async def check(plugin: type[Customers]) -> None:
    database = Database()
    theirs = type(plugin.__name__, (plugin,), {"database": database})
    await check_source(theirs, Resource("feed", kind="source.customers", poll=0.02), database)


def test_conforming_plugin_passes() -> None:
    asyncio.run(check(Customers))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plugin", "broken"),
    [
        (Ashamed, "resources were removed while the server was down"),
        (Frugal, "a change to the list was not applied"),
        (Untidy, "the source was released, but still has an open connection"),
        (Careless, "the resources do not match the list"),
        (Brave, "the server is down, but the source is still reported open"),
    ],
)
def test_nonconforming_plugin_is_detected(
    plugin: type[Customers], broken: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pydrm.testing.conformance.checked.PATIENCE_S", 2.0)

    with pytest.raises(AssertionError, match=broken):
        asyncio.run(check(plugin))


def test_conforming_function_passes() -> None:
    database = Database()

    async def on_trade(message): ...

    async def customers():
        if not database.works:
            raise ConnectionError("the database is away")
        for id in database.ids():
            yield Websocket(id, url="wss://example.com/{id}?key={env:KEY}", on_message=on_trade, on_connect=on_trade)

    asyncio.run(check_source(customers, database))


def test_class_needs_its_definition() -> None:
    with pytest.raises(TypeError, match="a class, a Resource and the counterpart"):
        asyncio.run(check_source(Customers, Database()))


def test_unknown_source_kind_is_named() -> None:
    with pytest.raises(AssertionError, match=r"there is no source of the kind 'source\.customers'"):
        asyncio.run(check_source(None, Resource("feed", kind="source.customers"), Database()))
