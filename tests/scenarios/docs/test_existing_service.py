"""The steps of docs/existing-service.md, with its hook and its commands, on PostgreSQL."""

import asyncio
import contextlib
import json
import re
import shlex

import pytest
from aiohttp import web

from pydrm import HttpPoll, HttpStream, ResourceManager, Webhook, Websocket
from pydrm.cli.main import main
from pydrm.integrations.postgres import Database
from pydrm.testing.ports import Ports
from tests.handlers.http_server import site
from tests.handlers.webhook.deliveries import SECRET
from tests.scenarios.docs.pages import ROOT
from tests.scenarios.docs.postgres_app import code_with
from tests.support.servers import postgres
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/existing-service.md").read_text()
[REFRESH, FORCE] = sorted(set(re.findall(r"`pydrm (refresh.*?)`", PAGE)))
[LIST] = re.findall(r"`pydrm (resources.*?)`", PAGE)
FEEDS = ["7/poll", "7/socket", "7/stream"]


class Provider:
    """Records where each feed starts. Every feed then gets the next number, and the receiver responds with `status`."""

    def __init__(self):
        self.starts, self.connections, self.status, self.delivered = {}, 0, 503, []

    async def respond(self, request):
        if request.path == "/hook":
            if self.status == 200:
                self.delivered.append(await request.json())
            return web.Response(status=self.status)
        after = int(request.query.get("since") or request.headers["Last-Event-ID"])
        self.starts.setdefault(f"7{request.path}", after)
        if request.path == "/poll":
            return web.json_response({"items": [], "last_id": after + 1})
        self.connections += 1
        try:
            if request.path == "/socket":
                await (response := web.WebSocketResponse()).prepare(request)
                await response.send_json({"seq": after + 1})
                await response.receive()
            else:
                await (response := web.StreamResponse(headers={"Content-Type": "text/event-stream"})).prepare(request)
                await response.write(f"id: {after + 1}\ndata: x\n\n".encode())
                await until(lambda: request.transport is None)
            return response
        finally:
            self.connections -= 1


def make_node(database, url, **settings):
    source = {"id": "accounts", "kind": "accounts", "poll": 600}
    drm = ResourceManager.load(cluster="docs", node="a", lease_ttl=60, stall_timeout=60, sources=[source], **settings)
    sql = database.sql

    async def load_position(id):
        [(position,)] = await sql("select position from accounts")
        return str(position)

    @drm.source("accounts")
    class Accounts:
        async def fetch_resources(self):
            hook = Webhook("hook-7", url=f"{url}hook", topics="7.#", secret=SECRET, allow=["127.0.0.1/32"])
            socket_url, as_json = url.replace("http", "ws") + "socket?since={checkpoint}", {"decode": "json"}
            poll_url = url + "poll?since={checkpoint}"
            feeds = [
                Websocket("7/socket", url=socket_url, checkpoint_field="seq", checkpoint_start="0", **as_json),
                HttpStream("7/stream", url=f"{url}stream"),
                HttpPoll(
                    "7/poll",
                    url=poll_url,
                    interval=0.2,
                    max_pages=1,
                    checkpoint_field="last_id",
                    checkpoint_start="0",
                    **as_json,
                ),
            ]
            return [hook, *feeds] if await sql("select 1 from accounts where runs_on = 'pydrm'") else [hook]

    page = {"drm": drm, "database": database, "load_position": load_position}
    exec(code_with("OURS = "), page)
    return drm


def test_account_moves_in_both_directions(tmp_path, monkeypatch, capsys):
    provider = Provider()

    async def pydrm(command):
        assert await asyncio.to_thread(main, shlex.split(command)) == 0

    async def listed():
        capsys.readouterr()
        await pydrm(f"{LIST} --json")
        return sorted(row["id"] for row in json.loads(capsys.readouterr().out))

    async def scenario(database, url, admin):
        sql = database.sql

        async def move(target, position):
            for _ in range(2):  # as after an interruption
                await sql("update accounts set runs_on = 'nobody'")
                await pydrm(FORCE)
            await until(lambda: not any(map(drm.resource, FEEDS)) and not provider.connections)
            assert await listed() == []
            provider.starts.clear()
            await sql("update accounts set runs_on = %s, position = %s", [target, position])
            await pydrm(REFRESH)
            expected = dict.fromkeys(FEEDS if target == "pydrm" else [], position)
            await until(lambda: provider.starts.keys() == expected.keys())
            assert provider.starts == expected
            assert await listed() == list(expected)

        await sql("create table accounts as select 7 as id, 'old' as runs_on, 0 as position")
        async with make_node(database, url, admin=admin, data_dir=tmp_path / "a") as drm:
            await move("pydrm", 10)
            await drm.publish("7.orders", {"number": 1})
            await move("old", 20)
            await move("pydrm", 30)

        await sql("update accounts set runs_on = 'old'")
        await until(lambda: not provider.connections)
        provider.starts.clear()
        provider.status = 200
        async with make_node(database, url, admin=admin, data_dir=tmp_path / "a") as drm:
            await until(lambda: all("runs elsewhere" in drm.resource(id)["detail"] for id in FEEDS))
            await drm.reconnect("hook-7")
            await until(lambda: provider.delivered == [{"number": 1}])
            assert provider.starts == {}
            await move("pydrm", 40)

    async def run(url, admin):
        async with Database(url) as database, site() as server:
            server.answer = provider.respond
            await scenario(database, server.url, admin)

    with contextlib.ExitStack() as stack:
        port = stack.enter_context(postgres(tmp_path)).port
        admin = f"127.0.0.1:{stack.enter_context(Ports()).reserve()}"
        monkeypatch.setenv("PYDRM_ADMIN", admin)
        asyncio.run(run(f"postgresql://postgres@127.0.0.1:{port}/postgres", admin))
