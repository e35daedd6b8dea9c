"""The recipes for replies, log lines and spans in docs/recipes.md."""

from __future__ import annotations

import asyncio
import logging
import uuid
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from opentelemetry import trace

from pydrm import Unavailable, Websocket
from tests.docs.test_recipes import Server, recipe
from tests.waiting import until


def test_responses_reach_their_callers_in_any_order() -> None:
    async def response(request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        requests = []
        async for message in socket:
            requests.append(message.json())
            if len(requests) == 2:
                await socket.send_json({"event": "unrelated"})
                while requests:
                    one = requests.pop()
                    await socket.send_json({"id": one["id"], "result": [one["method"]]})
        return socket

    async def scenario() -> None:
        async with recipe("responses", response, uuid=uuid) as page:
            drm = page["drm"]
            await drm.add(Websocket("feed", url=page["url"], on_message="responses", decode="json"))
            await until(lambda: drm.resources()[0]["state"] == "open")

            balance, orders = await asyncio.gather(page["balance"]("feed"), drm.send("feed", '{"method": "orders"}'))

            assert (balance, orders.reply) == (["balance"], ["orders"])
            with pytest.raises(Unavailable):
                await drm.send("feed", '{"method": "unanswered"}', timeout=0.5)
            assert page["pending"] == {}

    asyncio.run(scenario())


def test_log_lines_and_spans_name_the_resource(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    spans = []

    class Tracer(trace.NoOpTracer):
        def start_span(self, *arguments: Any, **options: Any) -> trace.Span:
            spans.append(options["attributes"])
            return super().start_span(*arguments, **options)

    monkeypatch.setattr(trace, "get_tracer", lambda name: Tracer())
    monkeypatch.setattr(logging.getLogger("shop"), "handlers", [])
    save = AsyncMock()

    async def scenario() -> dict[str, int]:
        async with recipe("traced", Server(lambda request: [1, 2]).answer, logging=logging, save_order=save) as page:
            await page["drm"].add(Websocket(id, url=page["url"], on_message="traced") for id in "xy")
            await until(lambda: save.await_count == 4)
            page["logger"].warning("outside")
            return {one.resource: one.token for one in page["drm"].assignments()}

    tokens = asyncio.run(scenario())

    lines = [line for line in capsys.readouterr().err.splitlines() if line.startswith("WARNING")]
    assert sorted(lines) == ["WARNING - - outside", *(f"WARNING {id} {tokens[id]} new order" for id in "xxyy")]
    assert sorted(spans, key=lambda span: span["pydrm.resource"]) == [
        {"pydrm.resource": id, "pydrm.token": tokens[id], "pydrm.node": "a"} for id in "xxyy"
    ]
