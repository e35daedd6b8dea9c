"""The hook of docs/secrets.md that writes certificates from a database."""

import asyncio
import ssl

import pytest

from pydrm import Resource, ResourceManager
from tests.docs.pages import blocks
from tests.handlers.self_signed import SelfSigned
from tests.waiting import until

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
    [code] = [block.code for block in blocks("python") if "def write_certificates" in block.code]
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
        exec(code.replace("on_connect", hook), {"drm": drm, "load_pems": load_pems})
        async with await asyncio.start_server(record, "127.0.0.1", 0, ssl=context) as server, drm:
            url = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            await drm.add(Resource("r", kind=kind, url=url, **{hook: "certificates"}, **paths, **fields))
            await drm.publish("t", {})
            await until(lambda: "renewed" in clients)

    asyncio.run(scenario())

    assert clients[:2] == ["first", "first"]
    assert len(loads) == 2
    assert (tmp_path / "tls_key").stat().st_mode & 0o777 == 0o600
