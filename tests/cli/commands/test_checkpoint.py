"""`pydrm checkpoint` and `pydrm resume` against a real node, whose websocket resumes from a cursor."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from functools import partial

import attrs
import pytest
from aiohttp import web

from pydrm import Client, InvalidResource, RedisStream, ResourceManager, Websocket
from pydrm.admin import AdminServer
from pydrm.cli.main import main
from tests.handlers.http_server import site
from tests.support.waiting import until


@attrs.define
class Feed:
    """Sends increasing numbers after the cursor, and responds with 410 to a cursor that is not in *known*."""

    drm: ResourceManager
    known: range
    admin: str = ""
    cursors: list[str] = attrs.Factory(list)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        self.cursors.append(cursor := request.query["after"])
        if not cursor.isdecimal() or int(cursor) not in self.known:
            return web.Response(status=410)
        connection = web.WebSocketResponse()
        await connection.prepare(request)
        with contextlib.suppress(ConnectionError):
            for n in range(int(cursor) + 1, 10**9):
                await connection.send_json({"n": n})
                await asyncio.sleep(0.005)
        return connection

    async def run(self, *words: str) -> int:
        return await asyncio.to_thread(main, [*words, "--admin", self.admin])

    async def until_state(self, state: str) -> None:
        await until(lambda: self.drm.why("feed")["state"] == state)


@contextlib.asynccontextmanager
async def feed() -> AsyncIterator[Feed]:
    drm = ResourceManager(cluster="orders", node="a", checkpoint_interval=0)
    served = Feed(drm, range(10**9))
    async with site() as at, drm, AdminServer(drm, "127.0.0.1:0") as server:
        at.answer, served.admin = served.answer, server.url
        url = at.url.replace("http", "ws") + "?after={checkpoint}"
        await drm.add(Websocket("feed", url=url, decode="json", checkpoint_field="n", checkpoint_start="0"))
        await until(lambda: drm.get_checkpoint("feed") is not None)
        yield served


def test_a_busy_resource_continues_from_the_checkpoint_that_is_set_or_cleared() -> None:
    async def scenario() -> None:
        async with feed() as at:
            assert await at.run("checkpoint", "feed", "--set", "500000") == 0
            await until(lambda: at.drm.get_checkpoint("feed") > 500000)  # type: ignore[operator]
            assert await at.run("checkpoint", "feed", "--clear") == 0
            await until(lambda: len(at.cursors) == 3)

            assert at.cursors == ["0", "500000", "0"]
            assert "moving from a, because its checkpoint was replaced via a" in [
                row["text"] for row in at.drm.history()
            ]

    asyncio.run(scenario())


def test_a_stale_cursor_is_explained_and_resume_tries_it_again() -> None:
    async def scenario() -> None:
        async with feed() as at:
            at.known = range(0)
            await at.drm.set_checkpoint("feed", 7)
            await at.until_state("failed")
            assert at.drm.why("feed")["because"].endswith("pydrm checkpoint feed --clear")

            at.known = range(8)
            assert await at.run("resume", "feed") == 0
            await at.until_state("open")

            assert at.cursors == ["0", "7", "7"]

    asyncio.run(scenario())


def test_values_are_stored_and_shown_as_given(capsys: pytest.CaptureFixture[str]) -> None:
    texts = {"42": 42, "abc": "abc", "1700.10": "1700.10", "NaN": "NaN", '"42"': "42", '{"a": [1]}': {"a": [1]}, "": ""}

    async def scenario() -> None:
        async with feed() as at:
            await at.drm.pause("feed")
            for text, value in texts.items():
                await at.run("checkpoint", "feed", "--set", text)
                capsys.readouterr()
                await at.run("checkpoint", "feed")
                assert json.loads(capsys.readouterr().out) == at.drm.get_checkpoint("feed") == value

            client = Client(at.admin)
            await asyncio.to_thread(client.set_checkpoint, "feed", b"\xff")
            assert await asyncio.to_thread(client.get_checkpoint, "feed") == b"\xff"
            await at.drm.clear_checkpoint("feed")
            await at.run("checkpoint", "feed")
            assert capsys.readouterr().out == "feed has no checkpoint\n"

    asyncio.run(scenario())


def test_bad_input_changes_nothing() -> None:
    async def scenario() -> None:
        async with feed() as at:
            run = partial(at.run, "checkpoint")
            codes = [await run("feed", "--set", text) for text in ("{broken", "x" * 5000, str(2**64))]
            codes += [await run("unknown"), await run("unknown", "--clear")]
            await at.drm.add(RedisStream("stream", url=at.admin.replace("http", "redis"), streams="s"))
            with pytest.raises(InvalidResource, match="set the field `start`"):
                await at.drm.set_checkpoint("stream", "17-0")

            assert (codes, at.cursors) == ([7, 7, 7, 5, 5], ["0"])

    asyncio.run(scenario())
