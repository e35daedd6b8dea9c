"""The code of docs/recipes.md, against servers on loopback."""

import ast
import asyncio
import json
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from psycopg import DataError

from pydrm import HttpPoll, Resource, ResourceManager, Websocket
from tests.handlers.http_server import site
from tests.handlers.virtual_node import run
from tests.scenarios.docs.pages import blocks, imported_by
from tests.scenarios.docs.recipes import Server, recipe
from tests.support.waiting import until


def test_rejected_message_is_set_aside_and_the_feed_continues() -> None:
    stored, rejected = [], []

    async def sql(statement: str, values: list[str]) -> None:
        if "into rejected" in statement:
            rejected.append(json.loads(values[1]))
        elif "bad" in values[1]:
            raise DataError("invalid input syntax for type bigint")
        else:
            stored.append(json.loads(values[1]))

    async def scenario() -> None:
        async with recipe("on_quote", Server({"seq": 1}, {"seq": "bad"}, {"seq": 3}).answer, sql=sql) as page:
            await page["drm"].add(Websocket("feed", url=page["url"], decode="json", on_message="on_quote"))
            await until(lambda: len(stored) + len(rejected) >= 3)

    asyncio.run(scenario())

    assert (stored, rejected) == ([{"seq": 1}, {"seq": 3}], [{"seq": "bad"}])


def test_fallback_endpoint_is_used_after_a_failure_and_gets_the_checkpoint() -> None:
    server, paths = Server(), []

    async def response(request: web.Request) -> web.StreamResponse:
        paths.append(request.path_qs)
        return web.Response(status=500) if request.path == "/primary" else await server.answer(request)

    async def scenario() -> None:
        async with recipe("fallback", response) as page:
            url = page["url"] + "?after={checkpoint}"
            await page["drm"].add(Websocket("feed", url=url, checkpoint_start=7, on_connect="fallback"))
            await until(lambda: server.received)

    asyncio.run(scenario())

    assert paths == ["/primary?after=7", "/backup?after=7"]


def test_large_cursor_is_sent_in_the_body_and_survives_a_failure() -> None:
    cursors, items, statuses = [""], [], [200, 500, 200, 200]

    async def response(request: web.Request) -> web.StreamResponse:
        number = len((await request.json())["cursor"]) // 5000 + 1
        page = {"items": [number], "cursor": "x" * 5000 * number, "has_more": number < 3}
        return web.json_response(page, status=statuses.pop(0))

    async def save_page(id: str, new: list[int], cursor: str, version: int) -> None:
        items.extend(new)
        cursors.append(cursor)

    async def scenario() -> None:
        load = AsyncMock(side_effect=lambda id: (cursors[-1], len(cursors)))
        async with recipe("changes", response, load_cursor=load, save_page=save_page) as page:
            await page["drm"].add(Resource("feed", kind="changes", url=page["http_url"]))
            await until(lambda: len(items) == 3)

    asyncio.run(scenario())

    assert items == [1, 2, 3]


def test_interval_follows_the_activity_of_a_device() -> None:
    states = [True, True, False]

    async def response(request: web.Request) -> web.Response:
        return web.json_response({"active": states.pop(0) if states else False})

    async def scenario() -> None:
        async with recipe("adapt", response) as page:
            drm = page["drm"]
            await drm.add(HttpPoll("car", url=page["http_url"], interval=600, decode="json", on_change="adapt"))
            await until(lambda: len(states) == 1 and drm.resource("car")["state"] == "open")
            assert drm.get("car")["interval"] == 10

            await drm.refresh("car")
            assert drm.get("car")["interval"] == 600

    asyncio.run(scenario())


def test_failing_customer_is_mailed_once_across_a_deploy_and_not_for_a_fault_of_the_app(tmp_path: Path) -> None:
    [code] = [one.code for one in blocks("python") if one.page == "docs/recipes.md" and '("mailer")' in one.code]
    mails, mailed, later_s, rounds = [], {}, 0, 0

    async def send_mail(id: str, text: str) -> bool:
        mails.append((id, text))
        return True

    async def sleep(seconds: float) -> None:
        nonlocal rounds
        rounds += 1
        await asyncio.sleep(0.02)

    def deploy() -> ResourceManager:
        drm = ResourceManager(cluster="docs", node="a", data_dir=tmp_path, lease_ttl=60, stall_timeout=60)
        drm.on_connect("credentials")(AsyncMock(side_effect=OSError("the database is down")))
        exec(code, page := imported_by("docs/recipes.md") | {"drm": drm})
        page |= {
            "asyncio": SimpleNamespace(sleep=sleep),
            "time": SimpleNamespace(time=lambda: time.time() + later_s),
            "send_mail": send_mail,
            "load_mailed": AsyncMock(side_effect=mailed.get),
            "save_mailed": AsyncMock(side_effect=mailed.__setitem__),
        }
        return drm

    async def a_few_rounds() -> None:
        enough = rounds + 3
        await until(lambda: rounds >= enough)

    async def response(request: web.Request) -> web.StreamResponse:
        requests.append(request.path)
        return web.Response(status=500)

    async def scenario() -> None:
        nonlocal later_s
        async with site() as server:
            server.answer, url = response, server.url.replace("http", "ws")
            async with deploy() as drm:
                links = Websocket("ann", url=url), Websocket("bob", url=url, on_connect="credentials")
                await drm.add(*links, Resource("mailer", kind="mailer"))
                await until(lambda: [drm.resource(link)["origin"] for link in links] == ["third_party", "app"])
                await a_few_rounds()
                assert mails == []

                later_s = 601
                await until(lambda: mailed)
            async with deploy() as drm:
                requests.clear()
                await until(lambda: requests and drm.resource("ann")["state"] in ("retrying", "quarantined"))
                await a_few_rounds()

    requests: list[str] = []
    asyncio.run(scenario())

    assert mails == [("ann", "Your link is failing: the server responded with HTTP 500")]


@pytest.mark.slow
def test_daily_quota_is_spread_over_the_day() -> None:
    [code] = [one.code for one in blocks("python") if one.page == "docs/recipes.md" and "86400" in one.code]
    paths: list[str] = []

    async def response(request: web.Request) -> web.StreamResponse:
        paths.append(request.path)
        return web.json_response({})

    async def scenario(drm: ResourceManager, url: str) -> None:
        await eval(compile(code, "recipe", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), {"drm": drm})
        await drm.add(*(HttpPoll(id, url=url + id, interval=60, budget="ann") for id in "xy"))
        await asyncio.sleep(86400 / 90 + 60)

    run(scenario, response)

    assert sorted(paths) == ["/x", "/y"]
