"""The recipe for log lines and spans in docs/recipes.md."""

import asyncio
import logging
from typing import Any
from unittest.mock import AsyncMock

import pytest
from opentelemetry import trace

from pydrm import Websocket
from tests.scenarios.docs.recipes import Server, recipe
from tests.support.waiting import until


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
        async with recipe("traced", Server(1, 2).answer, save_order=save) as page:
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
