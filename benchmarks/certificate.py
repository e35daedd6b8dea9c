"""`server_context`: TLS for a benchmark's server on the loopback interface."""

import ssl
import subprocess
from pathlib import Path

# The file in the server's directory that its clients trust, as their `SSL_CERT_FILE`.
CERTIFICATE = "certificate.pem"


def server_context(directory: Path) -> ssl.SSLContext:
    """Write a self-signed RSA certificate into *directory* with the program `openssl`, and return its context."""
    request = "openssl req -x509 -noenc -newkey rsa:2048 -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
    command = [*request.split(), "-keyout", "key.pem", "-out", CERTIFICATE]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / CERTIFICATE, directory / "key.pem")
    return context
