"""A private CA, complete or without the extensions that Python's strict checks require."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


def make_pki(directory: Path, shape: str) -> tuple[str, ssl.SSLContext]:
    """Return a CA file, and the context of the server api.test, whose certificate that CA has issued."""

    def issue(name: str, issuer: Any = None, *, is_ca: bool = True) -> tuple[x509.Certificate, Any]:
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        subject = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer_name, issuer_key = (issuer[0].subject, issuer[1]) if issuer else (subject, key)
        validity = (now - timedelta(days=1), now + timedelta(days=1))
        builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), 1, *validity)
        builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        if shape != "no key usage":
            builder = builder.add_extension(x509.KeyUsage(True, *[False] * 4, is_ca, *[False] * 3), critical=True)
        if shape != "no key identifiers":
            own = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
            authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
            builder = builder.add_extension(own, critical=False).add_extension(authority, critical=False)
        if not is_ca:
            names = [x509.DNSName(name), x509.IPAddress(ip_address("127.0.0.1"))]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return builder.sign(issuer_key, hashes.SHA256()), key

    ca = issue("ca", issue("root") if shape == "intermediate" else None)
    certificate, key = issue("api.test", ca, is_ca=False)
    directory.mkdir()
    (directory / "ca.pem").write_bytes(ca[0].public_bytes(Encoding.PEM))
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (directory / "server.pem").write_bytes(certificate.public_bytes(Encoding.PEM) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem")
    return str(directory / "ca.pem"), context
