"""Versions of third-party libraries: the same results with each allowed one, and no silently skipped guard."""

from __future__ import annotations

import asyncio
import importlib
import sys

import aiohttp
import pytest

from pydrm import Resource, ResourceManager
from pydrm.handlers.net.libraries import parse_proxy, parse_uri
from tests.waiting import until

SECRET = "whsec_" + "A" * 32


@pytest.mark.parametrize(
    ("written", "meant"),
    [("me:p%40ss", ("me", "p@ss")), ("m%C3%A9:%2540", ("mé", "%40")), ("mé:100%", ("mé", "100%")), ("me:", ("me", ""))],
)
def test_credentials_are_decoded_exactly_once(written: str, meant: tuple[str, str]):
    assert parse_uri(f"wss://{written}@example.com/").user_info == meant
    assert parse_proxy(f"http://{written}@example.com").user_info == meant


@pytest.mark.parametrize(
    ("module", "library", "base", "method"),
    [
        ("http.client", "aiohttp", "ClientRequest", "send"),
        ("http.client", "aiohttp", "BaseConnector", "_create_connection"),
        ("redis.link", "redis.asyncio.connection", "Connection", "_connect"),
        ("redis.link", "redis.asyncio.connection", "Connection", "_connection_arguments"),
    ],
)
def test_a_library_without_the_method_that_a_guard_overrides_is_rejected(
    module: str, library: str, base: str, method: str, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(getattr(importlib.import_module(library), base), method, None)
    monkeypatch.delitem(sys.modules, f"pydrm.handlers.{module}", raising=False)

    with pytest.raises(ImportError, match=rf"is not supported: it has no {base}\.{method},"):
        importlib.import_module(f"pydrm.handlers.{module}")


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "http_poll", "interval": 1},
        {"kind": "webhook", "topics": "t", "secret": SECRET, "allow": ["127.0.0.0/8"]},
    ],
    ids=lambda fields: fields["kind"],
)
def test_without_send_no_request_leaves_and_the_status_says_why(fields: dict, monkeypatch: pytest.MonkeyPatch):
    """aiohttp 4 renames `send`."""
    monkeypatch.delattr(aiohttp.ClientRequest, "send")
    for module in ("http.client", "webhook.http_poster"):
        monkeypatch.delitem(sys.modules, f"pydrm.handlers.{module}", raising=False)
    connections = []

    async def main() -> None:
        server = await asyncio.start_server(lambda reader, writer: connections.append(writer), "127.0.0.1", 0)
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        async with server, ResourceManager(cluster="c", node="a") as drm:
            await drm.add(Resource("r", url=url, **fields))
            await drm.publish("t", {})
            await until(lambda: "it has no ClientRequest.send" in str(drm.resources()))

    asyncio.run(main())

    assert connections == []
