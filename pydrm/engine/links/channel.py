"""
A sans-I/O TLS endpoint that takes and returns bytes and exposes the peer's certificate.

It uses `ssl.MemoryBIO` instead of asyncio's TLS, which has three shortcomings. asyncio drops the alert of a failed
handshake, so the peer never learns the reason. It exposes a connection only after the handshake, so stalled handshakes
can be neither counted nor closed. And it keeps unsent data in three buffers but reports only two.

A certificate belongs to a node if it has exactly one URI `pydrm://CLUSTER/NODE` among its subjectAltNames (RFC 5280,
section 4.2.1.6; SPIFFE names workloads in the same way). A DNS name would not do: a node's name may have characters
that DNS does not allow, stays the same wherever the node runs, and means nothing without the name of its cluster.
"""

import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import msgspec

from pydrm.errors import DrmError
from pydrm.system.tls_context import node_identity
from pydrm.system.undocumented import warn_missing
from pydrm.text.doc_pages import see

_RECORD_BYTES_MAX = 16 * 1024
_HANDSHAKE_ROUNDS = 3
_PREFIX_BYTES = 3
# A fatal protocol_version alert (RFC 8446, section 6). OpenSSL sends nothing to a peer that does not use TLS; this
# tells such a node why it is rejected.
_PLAINTEXT_ALERT = bytes((21, 3, 3, 0, 2, 2, 70))


class TlsFailed(DrmError):
    """
    The TLS connection failed, because one side does not trust the other or does not use TLS.

    Attributes:
        fault: The certificate's defect, phrased to follow the word "certificate"; "" for other failures.
        by_peer: Whether the peer rejected this node.
    """

    def __init__(self, message: str, *, fault: str = "", by_peer: bool = False) -> None:
        super().__init__(message)
        self.fault = fault
        self.by_peer = by_peer


class Certificate(msgspec.Struct, frozen=True):
    """
    The content of a verified certificate.

    Attributes:
        cluster, node: "" unless the certificate names exactly one node.
        serial: Hexadecimal.
        begins, expires: Unix timestamps.
    """

    cluster: str
    node: str
    serial: str
    begins: float
    expires: float

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> Certificate:
        """Build a certificate from the result of `getpeercert`."""
        cluster, node = node_identity(fields)
        return cls(
            cluster=cluster,
            node=node,
            serial=fields["serialNumber"],
            begins=ssl.cert_time_to_seconds(fields["notBefore"]),
            expires=ssl.cert_time_to_seconds(fields["notAfter"]),
        )


class Channel:
    """
    Send the result of `take` after each call, even one that raised, so that the peer learns the reason for a failure.

    Attributes:
        certificate: The peer's certificate, once mutual authentication has completed.
        ended: Whether the peer has sent close_notify.
    """

    def __init__(self, context: ssl.SSLContext, *, dials: bool) -> None:
        self.certificate: Certificate | None = None
        self.ended = False
        self._heard = False
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=not dials)
        if dials:
            self._handshake()

    def receive(self, data: bytes) -> bytes:
        """
        Decrypt *data*. Returns b"" during the handshake.

        Raises:
            TlsFailed: The channel is unusable from then on.
        """
        if not self._heard and len(data) >= _PREFIX_BYTES and not looks_like_tls(data):
            self._outgoing.write(_PLAINTEXT_ALERT)
            raise TlsFailed(_NO_TLS)
        self._heard = True
        self._incoming.write(data)
        try:
            if self.certificate is None:
                self._handshake()
            return self._read() if self.certificate is not None else b""
        except ssl.SSLError as error:
            raise _failure(error) from error

    def send(self, data: bytes) -> None:
        """Encrypt *data*. Requires a completed handshake. Raises TlsFailed."""
        rest = memoryview(data)
        try:
            while rest:
                rest = rest[self._tls.write(rest) :]  # one record at a time
        except ssl.SSLError as error:
            raise _failure(error) from error

    def take(self) -> bytes:
        """Return the bytes that must be sent now; b"" if there are none."""
        return self._outgoing.read()

    def issuers(self) -> list[Certificate]:
        """
        Return the CAs through which the peer's certificate was verified. Requires a completed handshake.

        The list is empty if Python lacks the private names that this uses.
        """
        try:
            # The public method returns DER, which the standard library cannot parse.
            chain = self._tls._sslobj.get_verified_chain()  # type: ignore[attr-defined]
            return [Certificate.of(issuer.get_info()) for issuer in chain[1:]]
        except AttributeError, KeyError, TypeError:
            warn_missing(self._tls, "_sslobj.get_verified_chain with get_info", "pydrm cannot report a CA that expires")
            return []

    def _handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        fields = self._tls.getpeercert()
        assert fields, "the context demands a certificate"
        self.certificate = Certificate.of(fields)

    def _read(self) -> bytes:
        parts = []
        # An incomplete record moves from the first buffer to the second, and then `read` wants more. So this loop
        # terminates.
        while self._incoming.pending or self._tls.pending():
            try:
                part = self._tls.read(_RECORD_BYTES_MAX)
            except ssl.SSLWantReadError:
                break
            if not part:
                self.ended = True
                break
            parts.append(part)
        return b"".join(parts)


def proven(dialling: Channel, accepting: Channel) -> Certificate:
    """
    Run an in-memory handshake between two channels, and return the certificate that *dialling* presents.

    Raises:
        TlsFailed: One side rejected the other.
    """
    for _ in range(_HANDSHAKE_ROUNDS):
        accepting.receive(dialling.take())
        dialling.receive(accepting.take())
    if accepting.certificate is None:
        raise TlsFailed("the handshake did not complete")
    return accepting.certificate


def looks_like_tls(data: bytes) -> bool:
    """Return whether *data* starts with a TLS record type and version (RFC 8446, section 5.1)."""
    return len(data) >= _PREFIX_BYTES and 20 <= data[0] <= 23 and data[1] == 3 and data[2] <= 4


def moment(seconds: float) -> str:
    """Format a Unix timestamp in UTC."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")


# --- error messages ---------------------------------------------------------------------------------------------------

_NO_TLS = "it does not speak TLS; set tls_cert, tls_key and tls_ca there"
_EXPIRED = f"has expired; renew it, or rotate the CA if that has expired; {see('security')}"
_UNKNOWN_CA = f"is not signed by the CA in tls_ca; make one with the cluster's CA; {see('security')}"
_PURPOSE = f"is not for TLS clients and servers; {see('security')}"

# Defects that this node finds in the peer's certificate, by X509_V_ERR_* code (OpenSSL's x509_vfy.h).
_FAULTS = {
    2: _UNKNOWN_CA,
    7: _UNKNOWN_CA,
    9: "is not valid yet; compare the clocks of both hosts",
    10: _EXPIRED,
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    26: _PURPOSE,
}

# Defects that the peer reports in this node's certificate, by alert name (RFC 8446, section 6.2).
_FAULTS_BY_ALERT = {
    "CERTIFICATE_EXPIRED": _EXPIRED,
    "UNKNOWN_CA": "is not signed by a CA that it knows; both must have the cluster's CA in tls_ca",
    "DECRYPT_ERROR": "is not signed by a CA that it knows; both must have the cluster's CA in tls_ca",
    "BAD_CERTIFICATE": "was rejected and may not be valid yet; compare the clocks of both hosts",
    "UNSUPPORTED_CERTIFICATE": _PURPOSE,
}


def _failure(error: ssl.SSLError) -> TlsFailed:
    if isinstance(error, ssl.SSLCertVerificationError):
        fault = _FAULTS.get(error.verify_code, f"is not accepted: {error.verify_message}")
        return TlsFailed(f"its certificate {fault}", fault=fault)
    reason = error.reason or ""
    _, is_alert, alert = reason.partition("_ALERT_")
    if is_alert:
        if fault := _FAULTS_BY_ALERT.get(alert, ""):
            return TlsFailed(f"this node's certificate {fault}", fault=fault, by_peer=True)
        return TlsFailed(f"TLS alert {alert.lower().replace('_', ' ')}", by_peer=True)
    match reason:
        case "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            return TlsFailed("it presented no certificate; set tls_cert and tls_key there")
        case "UNSUPPORTED_PROTOCOL" | "NO_PROTOCOLS_AVAILABLE":
            return TlsFailed("it does not speak TLS 1.3")
        case "WRONG_VERSION_NUMBER" | "HTTP_REQUEST" | "HTTPS_PROXY_REQUEST":
            return TlsFailed(_NO_TLS)
        case _:
            return TlsFailed(f"the TLS connection failed ({reason.lower().replace('_', ' ')})")
