"""
Authentication for the admin API.

    Rule 1.  If neither a token file nor TLS is configured, anyone who can reach the address has access.
    Rule 2.  Otherwise a request must present an admin token, or a certificate that the cluster's CA issued to a node or
             a client of this cluster. This also applies on loopback.
    Rule 3.  The files may be replaced while the node runs. If the token file is unreadable, no token is accepted. While
             the TLS files are inconsistent, for example between two renames, the previous ones stay in use.
    Rule 4.  A token in the file of read-only tokens is read-only, even if the other file has it too.
"""

import hmac
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

from pydrm.errors import ConfigurationError
from pydrm.system.log import event, get_logger
from pydrm.system.private_files import protect
from pydrm.system.tls_context import client_identity, context_of, stamp
from pydrm.system.token_file import tokens_in

__all__ = ["Access"]

logger = get_logger(__name__)

_TOKEN_LENGTH_MIN = 16


class Access:
    """
    Authenticates requests by token or client certificate. No file is read until `load` is called.

    Args:
        token_file: A file with one admin token per line, or None to accept no tokens.
        read_token_file: The same for read-only tokens.
        cert, key, ca: PEM files, or None to disable TLS.

    Raises:
        ConfigurationError: Only some of the three PEM files are given.
    """

    def __init__(
        self,
        *,
        token_file: Path | None = None,
        read_token_file: Path | None = None,
        cert: Path | None = None,
        key: Path | None = None,
        ca: Path | None = None,
    ) -> None:
        files = {"cert": cert, "key": key, "ca": ca}
        self._tls_files = {name: path for name, path in files.items() if path is not None}
        if self._tls_files and len(self._tls_files) < len(files):
            missing = next(name for name in files if name not in self._tls_files)
            raise ConfigurationError(
                "is missing: tls_cert, tls_key and tls_ca must be set together", field=f"tls_{missing}"
            )
        protect(tls_key=key)
        self._tokens = _TokenFile(token_file, "admin_token_file")
        self._read_tokens = _TokenFile(read_token_file, "admin_read_token_file")
        self._cluster = ""
        self._tls_stamp: object = None
        self._is_tls_unusable = False
        self._context: ssl.SSLContext | None = None

    @property
    def is_restricted(self) -> bool:
        return bool(self._tokens.path or self._read_tokens.path or self._tls_files)

    @property
    def context(self) -> ssl.SSLContext | None:
        """The server's TLS context, which always uses the latest files; None if TLS is disabled."""
        return self._context

    def load(self, cluster: str) -> None:
        """
        Load the token files and the TLS files. A later change of the working directory doesn't affect their paths.

        Args:
            cluster: The name of the cluster whose certificates are accepted.

        Raises:
            ConfigurationError: A file cannot be used.
        """
        self._cluster = cluster
        self._tokens.load()
        self._read_tokens.load()
        if self._tls_files:
            self._tls_files = {name: path.absolute() for name, path in self._tls_files.items()}
            self._tls_stamp = self._stamp_tls_files()
            self._context = self._read_context()

    def role_of(self, authorization: str, certificate: Mapping[str, Any] | None) -> Literal["full", "read-only"] | None:
        """
        Return the access that a request has, or None if it has none.

        Args:
            authorization: The Authorization header, or "".
            certificate: The client certificate from `getpeercert`. The TLS library has already verified its issuer.
        """
        if not self.is_restricted:
            return "full"
        if certificate and client_identity(certificate)[0] == self._cluster:
            return "full"
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer":
            return None
        given = token.strip().encode(errors="surrogateescape")
        return "read-only" if self._read_tokens.has(given) else "full" if self._tokens.has(given) else None

    def _read_context(self) -> ssl.SSLContext:
        context = context_of(ssl.PROTOCOL_TLS_SERVER, **self._tls_files)
        # A client may present a token instead.
        context.verify_mode = ssl.CERT_OPTIONAL
        # OpenSSL calls this at the beginning of each handshake, even if the client sends no server name.
        context.sni_callback = self._use_latest_context
        return context

    def _use_latest_context(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        if (seen := self._stamp_tls_files()) != self._tls_stamp:
            self._tls_stamp = seen
            try:
                self._context = self._read_context()
            except ConfigurationError as error:
                logger.error(
                    "the admin API keeps using its previous certificate: %s", error, extra=event("tls.files_unusable")
                )
                self._is_tls_unusable = True
            else:
                if self._is_tls_unusable:
                    logger.warning("the admin API uses its new certificate", extra=event("tls.certificate"))
                self._is_tls_unusable = False
        if self._context is not None and self._context is not context:
            connection.context = self._context

    def _stamp_tls_files(self) -> object:
        return [stamp(path) for path in self._tls_files.values()]


class _TokenFile:
    """The tokens in the file at *path*, which the setting *field* names. None stands for no tokens."""

    def __init__(self, path: Path | None, field: str) -> None:
        self.path = path
        self._field = field
        self._tokens: list[bytes] = []
        self._stamp: object = None
        self._is_unusable = False
        protect(**{field: path})

    def load(self) -> None:
        """Read the file. If that raises ConfigurationError, no token is accepted."""
        if self.path is None:
            return
        self.path = self.path.absolute()
        self._stamp, self._tokens = stamp(self.path), []
        self._tokens = [token.encode() for token in tokens_in(self.path, self._field)]
        if any(len(token) < _TOKEN_LENGTH_MIN for token in self._tokens):
            logger.warning(
                "%s has a token of fewer than %d characters, which may be guessed; use a long random one",
                self.path,
                _TOKEN_LENGTH_MIN,
                extra=event("admin.token_short"),
            )

    def has(self, token: bytes) -> bool:
        if self.path is not None and stamp(self.path) != self._stamp:
            try:
                self.load()
            except ConfigurationError as error:
                logger.error(
                    "the admin API rejects all tokens of this file: %s", error, extra=event("admin.token_unusable")
                )
                self._is_unusable = True
            else:
                if self._is_unusable:
                    extra = event("admin.token_unusable")
                    logger.warning("the admin API accepts the tokens of %s again", self.path, extra=extra)
                self._is_unusable = False
        return any(hmac.compare_digest(token, one) for one in self._tokens)
