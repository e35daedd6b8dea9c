"""Secrets in the log records of a failing callback."""

import asyncio
from typing import Any

import pytest
from aiohttp import web

from pydrm import HttpStream, Message, Resource, ResourceManager
from pydrm.agent.handles.app_code.redaction import without_secrets
from pydrm.testing.held.handle import Held
from tests.agent.handles.handlers import SlowToClose
from tests.handlers.http_server import site
from tests.support.waiting import until

KEY = "sk_live_4f9Qz81mPa7TnY0c"


async def echo_key(request: web.Request) -> web.StreamResponse:
    key = request.headers.get("X-Key", "public")
    events = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await events.prepare(request)
    await events.write(f"id: {key}\ndata: the key {key} has expired\n\n".encode())
    await asyncio.Event().wait()
    return events


def fail_once(on_error: Any, headers: dict[str, str], caplog: pytest.LogCaptureFixture) -> list[Exception]:
    drm = ResourceManager(cluster="orders", node="a", lease_ttl=30, readable_variables=["FEED_KEY"])
    raised: list[Exception] = []

    @drm.on_message(on_error=on_error)
    async def store(message: Message) -> None:
        raised.append(ValueError(message.data))
        raise raised[-1]

    async def scenario() -> None:
        async with site() as server, drm:
            server.answer = echo_key
            await drm.add(HttpStream("r", url=server.url, headers=headers, on_message="store"))
            await until(lambda: "has expired" in caplog.text)
            await drm.remove("r")  # the stop would keep retrying the message

    asyncio.run(scenario())
    return raised


@pytest.mark.parametrize("on_error", ["skip", "retry"])
@pytest.mark.parametrize("header", ["{env:FEED_KEY}", KEY], ids=["reference", "literal"])
def test_echoed_secret_is_not_logged(
    on_error: str, header: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FEED_KEY", KEY)

    fail_once(on_error, {"X-Key": header}, caplog)

    assert "raise raised[-1]" in caplog.text
    assert KEY not in caplog.text


def test_resource_without_secrets_logs_the_original_exception(caplog: pytest.LogCaptureFixture) -> None:
    raised = fail_once("skip", {}, caplog)

    assert [record.exc_info[1] for record in caplog.records if record.exc_info] == raised


@pytest.mark.parametrize(
    "fields",
    [
        {"url": f"wss://user:{KEY}@feed.example/"},
        {"url": f"wss://feed.example/?key={KEY}"},
        {"proxy": f"http://user:{KEY}@proxy.example"},
        {"config": {"database": f"postgresql://user:{KEY}@db.example/shop"}},
        {"headers": {"Authorization": f"Bearer {KEY}", "Accept": "expired"}},
    ],
    ids=["password", "query", "proxy", "setting", "header"],
)
def test_credential_inside_a_definition_is_redacted_and_other_text_is_kept(fields: dict[str, Any]) -> None:
    async def scenario() -> str:
        held = Held(SlowToClose(), Resource("r", kind="custom", **fields))
        await held.end_lease()
        return without_secrets(held.context, f"the key {KEY} has expired")

    assert asyncio.run(scenario()) == "the key {redacted} has expired"
