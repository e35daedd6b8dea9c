"""Versions of third-party libraries: the same results with each allowed one, and no silently skipped guard."""

import asyncio
import importlib
import sys
from pathlib import Path

import aiohttp
import pytest
import yaml
from aiohttp.client_proto import ResponseHandler
from redis.asyncio.connection import Connection
from websockets.proxy import parse_proxy
from websockets.uri import parse_uri

from pydrm import Resource, ResourceManager
from pydrm.sources.formats.yaml_loader import load_yaml
from tests.handlers.self_signed import SelfSigned
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.waiting import until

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
        ("http.protocol", "aiohttp.client_proto", "ResponseHandler", "pause_reading"),
        ("http.protocol", "aiohttp.client_proto", "ResponseHandler", "resume_reading"),
        ("redis.connection", "redis.asyncio.connection", "Connection", "_connect"),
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
    ("base", "attribute", "url", "fields"),
    [
        (ResponseHandler, "_payload", "http://{}", {"kind": "http_poll", "interval": 1}),
        (Connection, "_reader", "redis://{}", {"kind": "redis_stream", "streams": "s"}),
        (Connection, "_writer", "redis://{}", {"kind": "redis_pubsub", "channels": "c"}),
        (Connection, "_reader", "redis+sentinel://{}/main", {"kind": "redis_stream", "streams": "s"}),
    ],
)
@pytest.mark.plants_bug
@with_cluster
async def test_status_names_a_missing_private_attribute(cluster, base, attribute, url, fields, monkeypatch):
    initialize = base.__init__

    def initialize_without(self, *arguments, **keywords):
        initialize(self, *arguments, **keywords)
        delattr(self, attribute)

    monkeypatch.setattr(base, "__init__", initialize_without)
    address = await cluster.serve_tcp(lambda reader, writer: writer.close())
    drm = await cluster.start_node(lambda drm: None)

    await drm.add(Resource("r", url=url.format(address), **fields))
    await until(lambda: drm.resource("r")["origin"])

    assert f"is not supported: it has no {base.__name__}.{attribute}," in drm.resource("r")["detail"]


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "http_poll", "interval": 1},
        {"kind": "webhook", "topics": "t", "secret": SECRET, "allow": ["127.0.0.0/8"]},
    ],
    ids=lambda fields: fields["kind"],
)
@pytest.mark.plants_bug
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


@pytest.mark.parametrize(("host", "is_trusted"), [("127.0.0.1", True), ("localhost", False)])
def test_redis_gets_the_password_only_with_a_certificate_for_its_host(
    host: str, is_trusted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    signed = SelfSigned(tmp_path / "redis")
    monkeypatch.setenv("SSL_CERT_FILE", str(signed.certificate))
    received = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.extend(await reader.readuntil(b"hunter2"))
        writer.close()

    async def main() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=signed.context())
        url = f"rediss://:hunter2@{host}:{server.sockets[0].getsockname()[1]}"
        async with server, ResourceManager(cluster="c", node="a") as drm:
            drm.on_message("m")(asyncio.sleep)
            await drm.add(Resource("r", kind="redis_stream", url=url, streams="s", on_message="m"))
            await until(lambda: received or "Hostname mismatch" in str(drm.resources()))

    asyncio.run(main())

    assert bool(received) == is_trusted


@pytest.mark.parametrize("version", [yaml.__version__, "6.0.3"])
def test_deeply_nested_yaml_is_an_error_and_no_crash(version: str, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(yaml, "__version__", version)

    assert load_yaml(b"[&a {id: 007}, *a]")[1].written == {"id": "007"}
    with pytest.raises((RecursionError, yaml.YAMLError)):
        load_yaml(b"- " * 60_000)
