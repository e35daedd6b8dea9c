"""Secrets in the URL of a webhook are only filled in with `url_secrets`, and never bypass the address guard."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from pydrm import ResourceManager, Webhook
from tests.sources.build import detail, manager
from tests.support.waiting import until

LOOPBACK = ["127.0.0.0/8", "::1/128"]


@contextlib.asynccontextmanager
async def delivering(
    monkeypatch: pytest.MonkeyPatch, url: str, secret: str, **fields: Any
) -> AsyncIterator[tuple[ResourceManager, list[str]]]:
    """Publish an event to a webhook whose {env:HOOK} is *secret*; yield the node and the paths that were requested."""
    paths = []

    async def receive(request: web.BaseRequest) -> web.Response:
        paths.append(request.raw_path)
        return web.Response()

    async with RawTestServer(receive) as server, manager() as drm:
        monkeypatch.setenv("HOOK", secret.replace("PORT", str(server.port)))
        url = url.replace("PORT", str(server.port))
        await drm.add(Webhook("chat", url=url, topics="news", secret="whsec_" + "A" * 32, **fields))
        await drm.publish("news", {})
        yield drm, paths


@pytest.mark.parametrize(
    ("url", "secret", "fields", "path"),
    [
        ("{env:HOOK}", "http://127.0.0.1:PORT/T1/hunter2", {"url_secrets": True}, "/T1/hunter2"),
        ("http://127.0.0.1:PORT/{id}/{env:HOOK}", "a?b", {"url_secrets": True}, "/%7Bid%7D/a%3Fb"),
        ("http://127.0.0.1:PORT/{env:HOOK}", "hunter2", {}, "/%7Benv:HOOK%7D"),
    ],
)
def test_a_reference_is_filled_in_or_gets_a_warning(
    url: str, secret: str, fields: dict[str, Any], path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with delivering(monkeypatch, url, secret, allow=LOOPBACK, **fields) as (drm, paths):
            await until(lambda: paths)

            assert paths == [path]
            await until(lambda: ("sent literally" in detail(drm, "chat")) == ("env:HOOK" in path))

    asyncio.run(scenario())


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_the_address_guard_applies_to_a_secret_url(
    host: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        secret = f"http://{host}:PORT/hunter2hunter2"
        async with delivering(monkeypatch, "{env:HOOK}", secret, url_secrets=True) as (drm, paths):
            await until(lambda: "is not a public address" in detail(drm, "chat"))

            assert paths == []
            assert "hunter2" not in detail(drm, "chat") + caplog.text

    asyncio.run(scenario())
