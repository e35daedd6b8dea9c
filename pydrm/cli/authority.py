"""
A cluster's own certificate authority, which issues node certificates in PEM (RFC 5280). Requires the `tls` extra.

Only `pydrm certs` uses this module; nodes load their certificates with the standard library. See
`pydrm.system.tls_context` for the certificate format.
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

# A host whose clock is slightly behind must not reject a new certificate.
_BACKDATED = timedelta(hours=1)

_Key = ec.EllipticCurvePrivateKey


@attrs.frozen
class KeyPair:
    """A certificate and its private key, both in PEM."""

    certificate: bytes
    key: bytes = attrs.field(repr=False)


@attrs.frozen
class Authority:
    """The CA of *cluster*, with its private key."""

    cluster: str
    certificate: x509.Certificate
    key: _Key = attrs.field(repr=False)

    @classmethod
    def make(cls, cluster: str, *, days: float) -> Authority:
        """Create a CA for *cluster* that expires in *days* days."""
        key = ec.generate_private_key(ec.SECP256R1())
        key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        # During a rotation, the name shows which CA has signed a certificate.
        name = _name(cluster, f"pydrm CA {key_id.digest[:4].hex()}")
        now = datetime.now(UTC)
        builder = _builder(name, name, key, now - _BACKDATED, now + timedelta(days=days), f"pydrm://{cluster}")
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
        builder = builder.add_extension(key_id, critical=False)
        return cls(cluster, builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def read(cls, pair: KeyPair) -> Authority:
        """
        Load a CA created by `make`. Of several certificates, use the one that matches the key.

        Raises:
            ValueError: *pair* is not valid PEM, its key and certificate do not match, or it is not a pydrm CA.
            TypeError: The key is encrypted.
        """
        bundle = x509.load_pem_x509_certificates(pair.certificate)
        key = serialization.load_pem_private_key(pair.key, password=None)
        certificate = next((one for one in bundle if one.public_key() == key.public_key()), None)
        if not isinstance(key, _Key) or certificate is None:
            raise ValueError("the key does not match the certificate")
        clusters = [uri.removeprefix("pydrm://") for uri in _uris(certificate) if uri.startswith("pydrm://")]
        if len(clusters) != 1 or "/" in clusters[0]:
            raise ValueError("not the CA of a pydrm cluster")
        return cls(clusters[0], certificate, key)

    @property
    def pair(self) -> KeyPair:
        return _pair(self.certificate, self.key)

    @property
    def until(self) -> datetime:
        return self.certificate.not_valid_after_utc

    def sign(self, name: str, *, since: datetime | None = None, until: datetime, of_client: bool = False) -> KeyPair:
        """
        Issue a key and a certificate for the node *name*.

        Args:
            of_client: Issue an admin API client certificate instead, which cannot be used as a node's.
            since: Start of the validity period. Defaults to an hour ago, to allow for clock skew.
            until: End of the validity period, capped at the expiry of the CA.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        begins = since or datetime.now(UTC) - _BACKDATED
        subject = _name(self.cluster, name)
        uri = f"{'pydrm-client' if of_client else 'pydrm'}://{self.cluster}/{name}"
        builder = _builder(subject, self.certificate.subject, key, begins, min(until, self.until), uri)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        builder = builder.add_extension(_usage(signs_certificates=False), critical=True)
        # A node is a client of some peers and a server for others.
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH, *([] if of_client else [ExtendedKeyUsageOID.SERVER_AUTH])]
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        builder = builder.add_extension(issuer, critical=False)
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        return _pair(builder.sign(self.key, hashes.SHA256()), key)


@attrs.frozen
class CertificateInfo:
    """
    The readable contents of a certificate.

    Attributes:
        names: URIs: pydrm://CLUSTER/NODE (node), pydrm-client://CLUSTER/NAME (client) or pydrm://CLUSTER (CA).
        serial: In hexadecimal, as nodes log it.
    """

    names: tuple[str, ...]
    subject: str
    issuer: str
    serial: str
    since: datetime
    until: datetime
    signs_certificates: bool
    sha256: str


def read_certificates(path: Path) -> list[CertificateInfo]:
    """
    Return the contents of each certificate in the file at *path*.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file contains no valid certificate.
    """
    data = path.read_bytes()
    if b"-----BEGIN CERTIFICATE-----" not in data:
        raise ValueError("no PEM certificate found (expected -----BEGIN CERTIFICATE-----)")
    return [_info(certificate) for certificate in x509.load_pem_x509_certificates(data)]


def _info(certificate: x509.Certificate) -> CertificateInfo:
    try:
        signs = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        signs = False
    serial = f"{certificate.serial_number:X}"
    return CertificateInfo(
        names=tuple(_uris(certificate)),
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        serial=serial.zfill(len(serial) + len(serial) % 2),
        since=certificate.not_valid_before_utc,
        until=certificate.not_valid_after_utc,
        signs_certificates=signs,
        sha256=certificate.fingerprint(hashes.SHA256()).hex(),
    )


def _name(cluster: str, name: str) -> x509.Name:
    # Informational only: nodes check the URI.
    parts = [(NameOID.ORGANIZATION_NAME, cluster), (NameOID.COMMON_NAME, name)]
    return x509.Name([x509.NameAttribute(kind, text) for kind, text in parts])


def _builder(
    subject: x509.Name, issuer: x509.Name, key: _Key, since: datetime, until: datetime, uri: str
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(subject_name=subject, issuer_name=issuer)
    builder = builder.public_key(key.public_key()).serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(since).not_valid_after(until)
    return builder.add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]), critical=False)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _pair(certificate: x509.Certificate, key: _Key) -> KeyPair:
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return KeyPair(certificate.public_bytes(Encoding.PEM), private)


def _uris(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    return names.value.get_values_for_type(x509.UniformResourceIdentifier)
