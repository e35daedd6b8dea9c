"""Runs the code of the how-to guides that need more than a node: a web framework, several clusters or a server."""

import asyncio
import contextlib
import re
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from websockets.sync.server import ServerConnection, serve

from examples.lines import hold_lines
from pydrm import Hold, Message, Resource, ResourceManager
from pydrm.testing.background import NodeFactory
from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import ROOT, blocks, imported_by
from tests.scenarios.docs.terminal import Terminal
from tests.support.waiting import assert_cancellable, wait_until

TESTING = "docs/testing-your-handlers.md"


def code_of(page: str, containing: str = "") -> str:
    return "\n".join(block.code for block in blocks("python") if block.page == page and containing in block.code)


def defined_by(code: str, **names: Any) -> dict[str, Any]:
    exec(code, names)
    return names


# --- Django and Flask ------------------------------------------------------------------------------------------------


@pytest.fixture
def feed_url() -> Iterator[str]:
    """A websocket server that sends one trade, whose id is the path."""

    def send_trade(connection: ServerConnection) -> None:
        connection.send(f'{{"id": "{connection.request.path}", "price": 7}}')
        with contextlib.suppress(Exception):
            connection.recv()

    with serve(send_trade, "127.0.0.1", 0) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"ws://127.0.0.1:{server.socket.getsockname()[1]}/{{id}}"


def test_django_code_is_from_the_example() -> None:
    example = "".join(path.read_text() for path in (ROOT / "examples/django_inbox").rglob("*.py"))
    *codes, _flask = [block.code for block in blocks("python") if block.page == "docs/django-and-flask.md"]
    quoted = [re.sub(r"^(from|import) .*\n+", "", code, flags=re.MULTILINE) for code in codes]

    assert quoted and [code for code in quoted if code not in example] == []


def test_flask_view_adds_a_feed_that_a_node_receives(tmp_path: Path, feed_url: str) -> None:
    (tmp_path / "call_view.py").write_text('import app; print(app.app.test_client().post("/feeds/eth").status_code)')
    call_view = f"FLASK_FEED_URL='{feed_url}' python call_view.py"
    with Terminal("docs/django-and-flask.md", tmp_path) as terminal:
        terminal.follow()
        terminal.run("pydrm status")

        assert terminal.run(call_view).split() == ["200"]
        terminal.wait_for("{'id': '/eth', 'price': 7}")

        terminal.kill("pydrm run")
        assert terminal.run(call_view).split() == ["503"]


# --- several clusters ------------------------------------------------------------------------------------------------


def test_a_resource_is_closed_in_one_cluster_before_it_opens_in_another(pydrm_node: NodeFactory) -> None:
    events: list[str] = []

    async def slow_to_close(hold: Hold) -> None:
        events.append(f"open {hold.node}")
        hold.ready()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.7)
            events.append(f"close {hold.node}")

    code = code_of("docs/several-clusters.md")
    with Ports() as ports:
        for name in ("orders-0", "orders-1"):
            admin = f"127.0.0.1:{ports.reserve()}"
            drm = ResourceManager.load(cluster=name, node=name, admin=admin, lease_ttl=60, stall_timeout=60)
            drm.handler("slow", slow_to_close)
            pydrm_node(drm)
            code = code.replace(f"{name}:8001", admin)
        page = defined_by(code)
        old, new = page["clusters"]
        assert [page["cluster_of"](tenant) for tenant in ("4", "1")] == [old, new]
        resource = Resource("4", kind="slow")
        old.add(resource)
        wait_until(lambda: events)

        page["move"](resource, old, new)
        page["move"](resource, old, new)

        wait_until(lambda: len(events) == 3)
        assert events == ["open orders-0", "close orders-0", "open orders-1"]


# --- testing your handlers -------------------------------------------------------------------------------------------


def test_the_example_for_a_callback_passes(pydrm_message: object) -> None:
    async def on_account(message: Message) -> None:
        await message.publish("orders.filled", {"type": "orders.filled"})

    page = defined_by(code_of(TESTING, "def on_account"), **imported_by(TESTING), on_account=on_account)

    page["test_a_filled_order_is_published"](pydrm_message)


class LineServer:
    def __init__(self, port: int) -> None:
        self.port = port
        self._writers: set[asyncio.StreamWriter] = set()

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)

    async def stop(self) -> None:
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()

    def is_held(self) -> bool:
        return bool(self._writers)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.add(writer)
        try:
            with contextlib.suppress(ConnectionError):
                writer.write(b"hello\n")
                await reader.read()
        finally:
            self._writers.remove(writer)
            writer.close()


def test_the_example_of_a_custom_kind_passes_the_example_of_check_kind() -> None:
    stored: list[bytes] = []

    async def store(line: bytes, token: int) -> None:
        stored.append(line)

    code = code_of("docs/custom-kinds.md", "def lines") + code_of(TESTING, "check_kind")
    page = defined_by(code, **imported_by(TESTING), drm=ResourceManager(cluster="docs", node="a"), store=store)
    with Ports() as ports:
        page["test_lines"](LineServer(ports.reserve()))

    assert set(stored) == {b"hello\n"}


@pytest.mark.parametrize("where", ["guide", "examples"])
def test_the_example_of_a_custom_kind_exits_if_a_line_arrives_with_its_cancellation(where: str) -> None:
    drm = Mock(handler=lambda kind, guarded: lambda handler: handler)
    page = defined_by(code_of("docs/custom-kinds.md", "def lines"), drm=drm, store=AsyncMock())
    handler = page["lines"] if where == "guide" else lambda hold: hold_lines(hold, asyncio.Queue())

    async def scenario(server: LineServer) -> None:
        hold = Mock(resource=Resource("feed", kind="lines", host="127.0.0.1", port=server.port))
        await server.start()
        await assert_cancellable(lambda: handler(hold))
        await server.stop()

    with Ports() as ports:
        asyncio.run(scenario(LineServer(ports.reserve())))


class Database:
    works, changes = False, 0

    async def start(self) -> None:
        self.works = True

    async def stop(self) -> None:
        self.works = False

    def is_held(self) -> bool:
        return False

    def ids(self) -> list[str]:
        return ["one", f"another {self.changes}"]

    async def change(self) -> None:
        self.changes += 1

    def query_ids(self) -> list[str]:
        if not self.works:
            raise ConnectionError("the database is down")
        return self.ids()


def test_the_example_of_check_source_passes_unless_errors_become_an_empty_list() -> None:
    class HidesErrors(Database):
        def query_ids(self) -> list[str]:
            return self.ids() if self.works else []

    test = defined_by(code_of(TESTING, "check_source"), **imported_by(TESTING))["test_customers"]

    test(Database())
    with pytest.raises(AssertionError, match="resources were removed while the server was down"):
        test(HidesErrors())
