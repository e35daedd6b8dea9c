"""The hook of docs/secrets.md that writes certificates from a database."""

import asyncio
import ssl

import pytest
from aiohttp import web

from pydrm import HttpPoll, Resource, ResourceManager
from tests.handlers.self_signed import SelfSigned
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs import three_nodes
from tests.scenarios.docs.pages import blocks
from tests.support.waiting import until

[CODE] = [block.code for block in blocks("python") if "def write_certificates" in block.code]
WEBHOOK = {"topics": "t", "secret": "whsec_" + "A" * 32, "allow": ["127.0.0.1/32"], "retry_schedule": [1] * 50}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "scheme", "hook", "fields"),
    [
        ("websocket", "wss", "on_connect", {}),
        ("http_stream", "https", "on_connect", {}),
        ("http_poll", "https", "on_request", {"interval": 0.1}),
        ("webhook", "https", "on_request", WEBHOOK),
    ],
)
def test_stored_certificate_and_its_renewal_are_each_loaded_once(tmp_path, monkeypatch, kind, scheme, hook, fields):
    own, first, renewed = (SelfSigned(tmp_path / name) for name in ("server", "first", "renewed"))
    context = own.context()
    context.verify_mode = ssl.CERT_REQUIRED
    for client in (first, renewed):
        context.load_verify_locations(client.certificate)
    paths = {field: str(tmp_path / field) for field in ("tls_ca", "tls_cert", "tls_key")}
    clients, loads, clients_at_call = [], [], set()
    load = ssl.SSLContext.load_cert_chain
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", lambda *given, **named: loads.append(load(*given, **named)))

    async def load_pems(id):
        clients_at_call.add(len(clients))
        certificate = (first if len(clients_at_call) <= 2 else renewed).certificate
        files = [own.certificate, certificate, certificate.with_suffix(".key")]
        return {field: file.read_bytes() for field, file in zip(paths, files, strict=True)}

    def record(reader, writer):
        clients.append(writer.get_extra_info("peercert")["subject"][0][0][1])
        writer.transport.abort()

    async def scenario():
        drm = ResourceManager(cluster="docs", node="a", lease_ttl=60, stall_timeout=60)
        exec(CODE.replace("on_connect", hook), {"drm": drm, "load_pems": load_pems})
        async with await asyncio.start_server(record, "127.0.0.1", 0, ssl=context) as server, drm:
            url = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            await drm.add(Resource("r", kind=kind, url=url, **{hook: "write_certificates"}, **paths, **fields))
            await drm.publish("t", {})
            await until(lambda: "renewed" in clients)

    asyncio.run(scenario())

    assert clients[:2] == ["first", "first"]
    assert len(loads) == 2
    assert (tmp_path / "tls_key").stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
@with_cluster
async def test_each_resource_shows_its_customers_certificate_and_leaves_its_files(cluster, tmp_path):
    """The nodes share one directory here."""
    own, *_ = pairs = [SelfSigned(tmp_path / name) for name in ("server", "ann", "bob")]
    context = own.context()
    context.verify_mode = ssl.CERT_REQUIRED
    for pair in pairs:
        context.load_verify_locations(pair.certificate)
    ids, seen = [f"{customer}{number}" for customer in ("ann", "bob") for number in range(3)], set()
    paths = {id: {field: tmp_path / f"{id}.{field}" for field in ("tls_ca", "tls_cert", "tls_key")} for id in ids}

    async def load_pems(id):
        files = [own.certificate, tmp_path / id[:3] / "server.pem", tmp_path / id[:3] / "server.key"]
        return {field: file.read_bytes() for field, file in zip(paths[id], files, strict=True)}

    async def respond(request):
        seen.add((request.path.strip("/"), request.get_extra_info("peercert")["subject"][0][0][1]))
        return web.Response()

    async def check_requests():
        seen.clear()
        await three_nodes.until(lambda: len(seen) >= len(ids))
        assert seen == {(id, id[:3]) for id in ids}

    server = await asyncio.get_running_loop().create_server(web.Server(respond), "127.0.0.1", 0, ssl=context)
    cluster.cleanups.callback(server.close)
    url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}/{{id}}"
    code = CODE.replace("on_connect", "on_request")
    nodes = await three_nodes.start_three(cluster, lambda drm: exec(code, {"drm": drm, "load_pems": load_pems}))
    for id in ids:
        files = {field: str(path) for field, path in paths[id].items()}
        await nodes["a"].add(HttpPoll(id, url=url, interval=5, on_request="write_certificates", budget=id[:3], **files))
    await three_nodes.all_open(nodes["a"])
    await check_requests()

    await nodes["b"].stop()
    await check_requests()
    await nodes["a"].remove(*ids)
    await three_nodes.until(lambda: not nodes["a"].resources())

    assert all(path.exists() for files in paths.values() for path in files.values())
