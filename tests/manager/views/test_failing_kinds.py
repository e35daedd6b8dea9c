"""Every built-in kind says since when it has been failing, and where."""

import asyncio
import socket
import ssl
from datetime import UTC, datetime
from ipaddress import ip_address

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from pydrm import Resource, ResourceManager
from pydrm.testing.ports import Ports
from pydrm.testing.simulation.publishing import SECRET
from tests.support.certificates import DAY, Certificates
from tests.support.waiting import until

KINDS = {
    "websocket": ("ws", {}),
    "http_stream": ("http", {}),
    "http_poll": ("http", {"interval": 1}),
    "webhook": ("http", {"secret": SECRET, "topics": ["orders"], "allow": ["127.0.0.1"]}),
    "source.http": ("http", {}),
    "redis_pubsub": ("redis", {"channels": ["orders"]}),
    "redis_stream": ("redis", {"streams": ["orders"]}),
}


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", KINDS)
def test_refused_connection_is_the_fault_of_the_third_party(kind: str) -> None:
    scheme, fields = KINDS[kind]

    async def scenario(port: int) -> None:
        async with ResourceManager(cluster="kinds", node="a", lease_ttl=60, stall_timeout=60) as drm:
            await drm.add(Resource("r", kind=kind, url=f"{scheme}://127.0.0.1:{port}", **fields))
            await drm.publish("orders", {})
            await until(lambda: drm.resource("r")["origin"])

            row = drm.resource("r")
            assert row["failing_since"] and row["origin"] == "third_party" and "refused" in row["cause"], row
            await drm.pause("r")
            assert drm.status()["failing"]["total"] == 0

    with Ports() as ports:
        asyncio.run(scenario(ports.reserve()))


def first_failure(kind, url, **options):
    """Return the origin and the cause of a resource. *url* is an async function that takes its scheme."""
    scheme, fields = KINDS[kind]

    async def scenario():
        async with ResourceManager(cluster="kinds", node="a", readable_variables=["NOT_SET_ANYWHERE"]) as drm:
            await drm.add(Resource("r", kind=kind, url=await url(scheme), **fields | options))
            await drm.publish("orders", {})
            await until(lambda: drm.resource("r")["origin"])
            return drm.resource("r")["origin"], drm.resource("r")["cause"]

    return asyncio.run(scenario())


@pytest.mark.sampled(every=11)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("fault", ["has expired", "is for another host", "was not accepted"])
def test_bad_certificate_is_the_fault_of_the_third_party_unless_its_issuer_is_unknown(kind, fault, tmp_path):
    certificates = Certificates(tmp_path)
    now, name = datetime.now(UTC), x509.Name.from_rfc4514_string("CN=server")
    key = ec.generate_private_key(ec.SECP256R1())
    host = x509.IPAddress(ip_address("127.0.0.2" if "another" in fault else "127.0.0.1"))
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1).not_valid_before(now - 2 * DAY)
    builder = builder.not_valid_after(now - DAY if "expired" in fault else now + DAY)
    certificate = builder.add_extension(x509.SubjectAlternativeName([host]), critical=False).sign(key, SHA256())
    pem = tmp_path / "server.pem"
    pem.write_bytes(
        certificate.public_bytes(Encoding.PEM) + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pem)
    is_trusted = fault != "was not accepted"

    async def url(scheme):
        await asyncio.get_running_loop().create_server(asyncio.Protocol, sock=listener, ssl=tls)
        return f"{scheme}s://127.0.0.1:{listener.getsockname()[1]}"

    with socket.create_server(("127.0.0.1", 0)) as listener:
        failure = first_failure(kind, url, tls_ca=str(pem if is_trusted else certificates.ca))

    assert failure == ("third_party" if is_trusted else "unknown", f"the server's certificate {fault}")


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("kind", KINDS)
def test_missing_secret_is_the_fault_of_the_app(kind):
    secret = "{env:NOT_SET_ANYWHERE}"
    fields = {"password": secret} if "redis" in kind else {"headers": {"Authorization": secret}}

    async def url(scheme):
        return f"{scheme}://127.0.0.1:{ports.reserve()}"

    with Ports() as ports:
        assert first_failure(kind, url, **fields)[0] == "app"
