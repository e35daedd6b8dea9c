"""`Channel`: two in-memory TLS endpoints, certificate validation and non-TLS input."""

import contextlib
import ssl
from datetime import timedelta
from functools import cache
from pathlib import Path

import pytest
from cryptography import x509
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from pydrm.cli.authority import Authority
from pydrm.engine.links.channel import Certificate, Channel, TlsFailed, looks_like_tls, proven
from pydrm.engine.links.tls import Tls
from tests.support.certificates import CLUSTER, DAY, Certificates


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    made = Certificates(tmp_path_factory.mktemp("certificates"))
    made.make("a")
    made.make("b")
    made.make("expired", of="b", since=-3 * DAY, until=-DAY)
    made.make("early", of="b", since=DAY, until=2 * DAY)
    made.make("foreign", of="b", by=Authority.make(CLUSTER, days=5))
    return made


@cache
def loaded(certificates: Certificates, name: str) -> Tls:
    """Read the files once: that takes longer than a handshake, and some tests make hundreds of these."""
    tls = Tls(certificates.files(name), CLUSTER, "b" if name not in "ab" else name)
    tls.load()
    return tls


def end(certificates: Certificates, name: str, *, dials: bool) -> Channel:
    """Return an endpoint that presents the certificate in *name*'s files, valid or not."""
    return loaded(certificates, name).channel(dials=dials)


def ends(certificates: Certificates, dialling: str = "a", answering: str = "b") -> tuple[Channel, Channel]:
    return end(certificates, dialling, dials=True), end(certificates, answering, dials=False)


def client(certificates: Certificates) -> ssl.SSLContext:
    """Return a client that trusts the CA and presents no certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(certificates.ca)
    return context


def failure(dialling: Channel, answering: Channel) -> tuple[str, str]:
    """Return the error at the end that does not trust the other, and the error at that other end."""
    for first, second in ((dialling, answering), (answering, dialling)) * 3:
        said = rejection(second, first.take())
        if said is not None:
            heard = rejection(first, second.take())
            assert heard is not None
            assert (said.by_peer, heard.by_peer) == (False, True)
            return str(said), str(heard)
    raise AssertionError("they trust each other")


def rejection(channel: Channel, data: bytes) -> TlsFailed | None:
    try:
        channel.receive(data)
    except TlsFailed as error:
        return error
    return None


# --- who is there ----------------------------------------------------------------------------------------------------


def test_both_ends_learn_the_peer_identity(certificates: Certificates):
    """Data of any length arrives too."""
    a, b = ends(certificates)

    proven(a, b)

    assert a.certificate is not None
    assert b.certificate is not None
    assert (a.certificate.cluster, a.certificate.node) == (CLUSTER, "b")
    assert (b.certificate.cluster, b.certificate.node) == (CLUSTER, "a")
    for length in (0, 1, 16 * 1024, 16 * 1024 + 1, 3_000_000):
        a.send(bytes(length))
        assert b.receive(a.take()) == bytes(length)
        b.send(b"answer")
        assert a.receive(b.take()) == b"answer"


def test_uses_tls_1_3_without_resumption(certificates: Certificates):
    """A ticket would let a peer in again whose certificate has expired meanwhile."""
    a, b = ends(certificates)

    proven(a, b)

    assert a._tls.version() == b._tls.version() == "TLSv1.3"
    assert a._tls.session is None or not a._tls.session.has_ticket
    old = client(certificates)
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(TlsFailed, match=r"it does not speak TLS 1\.3"):
        end(certificates, "b", dials=False).receive(Channel(old, dials=True).take())


@pytest.mark.parametrize(
    ("name", "found", "told"),
    [
        ("expired", "its certificate has expired; renew it", "this node's certificate has expired; renew it"),
        ("early", "its certificate is not valid yet", "this node's certificate was rejected and may not be valid yet"),
        ("foreign", "its certificate is not signed by the CA", "this node's certificate is not signed by a CA"),
    ],
)
@pytest.mark.parametrize("dials", [True, False])
def test_bad_certificate_is_reported_to_both_ends(
    certificates: Certificates, name: str, found: str, told: str, dials: bool
):
    """Each end learns whose certificate is bad and how to fix it."""
    said, heard = failure(*(ends(certificates, name, "a") if dials else ends(certificates, "a", name)))

    assert said.startswith(found)
    assert heard.startswith(told)


def test_an_end_without_a_certificate_is_refused_with_the_reason(certificates: Certificates):
    """A browser, for example."""
    said, heard = failure(Channel(client(certificates), dials=True), end(certificates, "b", dials=False))

    assert said == "it presented no certificate; set tls_cert and tls_key there"
    assert "certificate required" in heard


def test_self_signed_certificate_is_rejected(certificates: Certificates, tmp_path: Path):
    """Regardless of the name it claims."""
    other = Certificates(tmp_path)
    other.put("a", other.authority.pair)
    context = client(certificates)
    context.load_cert_chain(other.files("a").cert, other.files("a").key)

    said, _ = failure(Channel(context, dials=True), end(certificates, "b", dials=False))

    assert said.startswith("its certificate is not signed by the CA")


@pytest.mark.parametrize(
    ("names", "found"),
    [
        ((("URI", "pydrm://orders/a"),), ("orders", "a")),
        ((("DNS", "a.example"), ("URI", "spiffe://x/y"), ("URI", "pydrm://orders/A_b.-9")), ("orders", "A_b.-9")),
        ((), ("", "")),
        ((("DNS", "pydrm://orders/a"),), ("", "")),
        ((("URI", "pydrm://orders/a"), ("URI", "pydrm://orders/b")), ("", "")),
        ((("URI", "pydrm://orders"),), ("", "")),
        ((("URI", "pydrm://orders/a/b"),), ("", "")),
        ((("URI", "pydrm://orders/a\n"),), ("", "")),
        ((("URI", "pydrm://orders/a\x00.evil"),), ("", "")),
        ((("URI", "pydrm://orders/" + "a" * 65),), ("", "")),
        ((("URI", "PYDRM://orders/a"),), ("", "")),
    ],
)
def test_certificate_must_name_one_node_by_one_exact_uri(names: object, found: tuple[str, str]):
    """Two URIs would make it valid for either node, and names are not normalized."""
    certificate = Certificate.of(
        {
            "subjectAltName": names,
            "serialNumber": "0A",
            "notBefore": "Jan  1 00:00:00 2030 GMT",
            "notAfter": "Jan  2 00:00:00 2030 GMT",
        }
    )

    assert (certificate.cluster, certificate.node) == found
    assert certificate.expires - certificate.begins == timedelta(days=1).total_seconds()


def test_serial_matches_the_usual_display_format(certificates: Certificates):
    """This lets operators match a log line to a certificate file."""
    a, b = ends(certificates)
    read = x509.load_pem_x509_certificate(certificates.files("a").cert.read_bytes())

    assert int(proven(a, b).serial, 16) == read.serial_number


# --- what is no TLS --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1\r\n\r\n", b"\x40\x00\x00\x00\x9b\x01\x01", bytes(50), b"\xff" * 50])
@pytest.mark.parametrize("dials", [True, False])
def test_a_peer_that_does_not_speak_tls_gets_an_alert_and_nothing_else(
    certificates: Certificates, data: bytes, dials: bool
):
    """OpenSSL alone would send nothing. By the alert a node without TLS recognises TLS."""
    channel = end(certificates, "a", dials=dials)
    channel.take()

    with pytest.raises(TlsFailed, match="it does not speak TLS; set tls_cert, tls_key and tls_ca there"):
        channel.receive(data)

    response = channel.take()
    assert len(response) == 7
    assert looks_like_tls(response)


@settings(
    derandomize=True, deadline=None, max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(st.binary(max_size=300), st.booleans(), st.booleans())
def test_arbitrary_bytes_are_incomplete_or_rejected(
    certificates: Certificates, data: bytes, dials: bool, like_tls: bool
):
    """Only TlsFailed is raised, and no peer is accepted."""
    channel = end(certificates, "a", dials=dials)
    if like_tls:
        data = b"\x16\x03\x01" + len(data).to_bytes(2, "big") + data
    with contextlib.suppress(TlsFailed):
        assert channel.receive(data) == b""

    assert channel.certificate is None


@settings(derandomize=True, deadline=None, max_examples=30, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.integers(0, 2), st.floats(0, 1, exclude_max=True), st.integers(1, 255))
def test_a_damaged_handshake_is_incomplete_or_refused(
    certificates: Certificates, damaged: int, where: float, change: int
):
    """Any byte of it, in either direction. An accepted peer has sent what it should."""
    a, b = ends(certificates)
    try:
        for number, (source, target) in enumerate(((a, b), (b, a), (a, b))):
            flight = bytearray(source.take())
            if number == damaged and flight:
                flight[int(where * len(flight))] ^= change
            target.receive(bytes(flight))
    except TlsFailed:
        pass

    assert b.certificate is None or b.certificate.node == "a"
    assert a.certificate is None or a.certificate.node == "b"


@pytest.mark.costly
@settings(derandomize=True, deadline=None, max_examples=15, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.integers(1, 400), min_size=1, max_size=8))
def test_result_is_independent_of_chunking(certificates: Certificates, sizes: list[int]):
    a, b = ends(certificates)
    heard = {id(a): b"", id(b): b""}
    a_said = b_said = False
    for _ in range(4):
        for source, target in ((a, b), (b, a)):
            flight = source.take()
            turn = 0
            while flight:
                size = sizes[turn % len(sizes)]
                heard[id(target)] += target.receive(flight[:size])
                flight, turn = flight[size:], turn + 1
        if a.certificate and not a_said:
            a.send(b"from a" * 5000)
            a_said = True
        if b.certificate and not b_said:
            b.send(b"from b" * 5000)
            b_said = True

    assert heard == {id(a): b"from b" * 5000, id(b): b"from a" * 5000}
