"""
Runs the Python code of a page as its reader would: `python -m tests.scenarios.docs.reader PAGE`, in a process of its
own.

The blocks of a page share their names. `await` works, and `drm` is a node, which is started before the first `await`.
It may only read the variables that the page tells its reader to allow.
Each handler and source that a block registers gets a resource, and has to open it. All third parties are one server on
loopback; connecting elsewhere, and looking up names, is an error.
"""

import ast
import asyncio
import contextlib
import inspect
import ipaddress
import re
import sqlite3
import sys
import time
import types
from collections.abc import AsyncIterator
from typing import Any, ClassVar

from aiohttp import web

import pydrm
from pydrm.integrations import postgres
from tests.scenarios.docs.pages import ROOT, Block, blocks
from tests.support.waiting import PATIENCE_S

# Webhooks only go to public addresses, so theirs stays, and is not found.
THIRD_PARTY = re.compile(r"(?P<scheme>ws|http)s?://(?!billing)[a-z.]*\bexample\b(\.com)?")

# It needs a grant, so test_oauth_handler.py runs it.
NOT_OPENED = {"mailbox"}

# The detail of a handler that has `...` where the reader's own code goes.
RETURNED = "the handler returned by itself"


def refuse_elsewhere(event: str, arguments: tuple[Any, ...]) -> None:
    """Part of `sys.addaudithook`."""
    host = None
    if event == "socket.connect" and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    elif event == "socket.getaddrinfo":
        host = arguments[0]
    if host not in (None, "localhost") and not ipaddress.ip_address(host).is_loopback:
        raise PermissionError(f"the code of a page must not reach {host}")


async def answer(request: web.Request) -> web.StreamResponse:
    """Stand in for every third party."""
    if request.headers.get("Accept") == "text/event-stream":
        stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await stream.prepare(request)
        with contextlib.suppress(ConnectionError):
            while True:
                await stream.write(b": keepalive\n\n")
                await asyncio.sleep(0.1)
        return stream
    if request.headers.get("Upgrade", "").lower() != "websocket":
        return web.json_response({"data": [{"id": "one"}, {"id": "two"}]})
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for _ in socket:
        pass
    return socket


class Database:
    async def load(self, id: str) -> dict[str, object]:
        return {}

    async def save(self, id: str, book: dict[str, object], *, token: int) -> None: ...


class BacklogTable:
    """It opens without a database. tests/integrations/test_backlog_table.py runs the real one."""

    resource = postgres.BacklogTable.resource

    def __init__(self, drm: pydrm.ResourceManager, database: object, table: str = "") -> None:
        drm.handler(self.resource.kind, self._run)

    async def _run(self, hold: pydrm.Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()


class StandIns:
    """Stand-ins for the code that the pages leave to the reader."""

    database = Database()
    DATABASE_URL = "postgresql://127.0.0.1/never-opened"

    @staticmethod
    async def sql(statement: str, *values: object) -> list[Any]:
        return []

    @staticmethod
    async def entries_after(position: int) -> AsyncIterator[tuple[int, str]]:
        yield position + 1, "entry"
        await asyncio.Event().wait()

    @staticmethod
    async def store(entry: object, *, token: int = 0) -> None: ...

    @staticmethod
    async def act(now: float, *, token: int) -> None: ...

    @staticmethod
    async def load_link(id: str, *, refresh: bool = False) -> object:
        return types.SimpleNamespace(url="https://changes.example", api_key="a key of the customer")

    @staticmethod
    async def load_token(id: str) -> str:
        return "12:token"

    @staticmethod
    async def follow_changes(hold: pydrm.Hold, *, url: str, key: str) -> None:
        hold.ready()
        await asyncio.Event().wait()

    books: ClassVar[dict[str, object]] = {}

    @staticmethod
    async def get(url: object) -> object:
        await asyncio.sleep(0.1)
        return types.SimpleNamespace(status=429, headers={})


def names() -> dict[str, Any]:
    """Return the stand-ins by name. A page imports everything else itself; see test_imports.py."""
    return {name: getattr(StandIns, name) for name in vars(StandIns) if not name.startswith("_")}


class Page:
    """The names of a page, and its node."""

    def __init__(self, page: str, third_party: str) -> None:
        self._third_party = third_party
        self._kinds: list[str] = []
        self._has_started = False
        self.names = names()
        self.names["drm"] = pydrm.ResourceManager(
            cluster="docs", node="a", data_dir=":memory:", readable_variables=allowed_on(page)
        )

    @property
    def _drm(self) -> pydrm.ResourceManager:
        """The node of the page, which may have made its own."""
        drm = self.names["drm"]
        assert isinstance(drm, pydrm.ResourceManager)
        return drm

    async def run(self, block: Block) -> None:
        code = THIRD_PARTY.sub(lambda url: f"{url['scheme']}://{self._third_party}", block.code)
        code = code.replace("/var/lib/app.db", "app.db")
        self._kinds += re.findall(r"^@drm.handler\(\"(\w+)", code, re.MULTILINE)
        tree = ast.increment_lineno(ast.parse(code, block.page), block.line - 1)
        for statement in tree.body:
            if uses_node(statement):
                await self._start()
            compiled = compile(ast.Module([statement], []), block.page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            result = eval(compiled, self.names)
            if inspect.isawaitable(result):
                await result

    async def finish(self) -> None:
        """Have the node open each resource, and one of each kind that the page has registered."""
        await self._start()
        host, port = self._third_party.split(":")
        fields: dict[str, Any] = {"url": "", "host": host, "port": int(port)}
        kinds = [kind for kind in self._kinds if kind not in NOT_OPENED]
        await self._drm.add(*(pydrm.Resource(f"of {kind}", kind=kind, **fields) for kind in kinds))
        if isinstance(resource := self.names.get("resource"), pydrm.Resource) and "redis" not in resource.kind:
            await self._drm.add(resource)
        await self._wait_open()
        await self._drm.stop()

    async def _start(self) -> None:
        """Start the node with the resources that the pages mention."""
        if not self._has_started:
            self._has_started = True
            await self._drm.start()
            await self._drm.add(*(pydrm.Websocket(id, url=f"ws://{self._third_party}") for id in ("r1", "trades-acme")))
            await self._wait_open()

    async def _wait_open(self) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while wrong := [row for row in self._drm.resources() if row["state"] != "open" and row["kind"] != "webhook"]:
            assert time.monotonic() < deadline, wrong
            if all(row["detail"] == RETURNED for row in wrong):
                return
            assert all(row["state"] not in ("failed", "quarantined", "stuck") for row in wrong), wrong
            await asyncio.sleep(0.05)


def allowed_on(page: str) -> list[str] | None:
    """Return the names in each `readable_variables` that *page* prints, or None if it prints none."""
    lists = re.findall(r"readable_variables ?= ?(\[.*?\])", (ROOT / page).read_text())
    return [name for one in lists for name in ast.literal_eval(one)] or None


def uses_node(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return False
    return any(isinstance(node, ast.Await) for node in ast.walk(statement))


async def main(page: str) -> None:
    with sqlite3.connect("app.db") as database:
        database.execute("create table customers (id, url)")
    server = web.AppRunner(web.Application())
    server.app.router.add_route("*", "/{path:.*}", answer)
    await server.setup()
    await web.TCPSite(server, "127.0.0.1", 0).start()
    host, port = server.addresses[0]
    reader = Page(page, f"{host}:{port}")
    for block in blocks("python"):
        if block.page == page:
            await reader.run(block)
    await reader.finish()
    await server.cleanup()


if __name__ == "__main__":
    sys.addaudithook(refuse_elsewhere)
    # libpq would bypass that hook, and connect to DATABASE_URL.
    vars(postgres)["Database"] = lambda url, max_size=20: types.SimpleNamespace(sql=StandIns.sql)
    vars(postgres)["Streams"] = lambda database, position: types.SimpleNamespace(resume=StandIns.store)
    vars(postgres)["BacklogTable"] = BacklogTable
    asyncio.run(main(sys.argv[1]))
