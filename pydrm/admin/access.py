"""
Authentication for the admin API.

    Rule 1.  If neither a token file nor TLS is configured, anyone who can reach the address has access.
    Rule 2.  Otherwise a request must present an admin token, or a certificate that the cluster's CA issued to a node or
             a client of this cluster. This also applies on loopback.
    Rule 3.  The files may be replaced while the node runs. If the token file is unreadable, no token is accepted. While
             the TLS files are inconsistent, for example between two renames, the previous ones stay in use.
"""

from __future__ import annotations

import hmac
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydrm.errors import ConfigurationError
from pydrm.system.log import event, get_logger
from pydrm.system.private_files import protect
from pydrm.system.tls_context import client_named_in, context_of, stamp
from pydrm.system.token_file import tokens_in

__all__ = ["Access"]

logger = get_logger(__name__)


class Access:
    """
    Authenticates requests by token or client certificate. No file is read until `load` is called.

    Args:
        token_file: A file with one admin token per line, or None to accept no tokens.
        cert, key, ca: PEM files, or None to disable TLS.

    Raises:
        ConfigurationError: Only some of the three PEM files are given.
    """

    def __init__(
        self,
        *,
        token_file: Path | None = None,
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
        protect(tls_key=key, admin_token_file=token_file)
        self._token_file = token_file
        self._cluster = ""
        self._tokens: list[bytes] = []
        self._token_stamp: object = None
        self._tls_stamp: object = None
        self._context: ssl.SSLContext | None = None

    @property
    def is_restricted(self) -> bool:
        return self._token_file is not None or bool(self._tls_files)

    @property
    def context(self) -> ssl.SSLContext | None:
        """The server's TLS context, which always uses the latest files; None if TLS is disabled."""
        return self._context

    def load(self, cluster: str) -> None:
        """
        Load the token file and the TLS files.

        Args:
            cluster: The name of the cluster whose certificates are accepted.

        Raises:
            ConfigurationError: A file cannot be used.
        """
        self._cluster = cluster
        if self._token_file is not None:
            self._token_stamp = stamp(self._token_file)
            self._tokens = _tokens_in(self._token_file)
        if self._tls_files:
            self._tls_stamp = self._stamp_tls_files()
            self._context = self._read_context()

    def lets_in(self, authorization: str, certificate: Mapping[str, Any] | None) -> bool:
        """
        Return whether a request is authorized.

        Args:
            authorization: The Authorization header, or "".
            certificate: The client certificate from `getpeercert`. The TLS library has already verified its issuer.
        """
        if not self.is_restricted:
            return True
        if certificate and client_named_in(certificate)[0] == self._cluster:
            return True
        scheme, _, token = authorization.partition(" ")
        return scheme.lower() == "bearer" and self._is_valid_token(token.strip().encode(errors="surrogateescape"))

    def _is_valid_token(self, token: bytes) -> bool:
        if self._token_file is not None and (seen := stamp(self._token_file)) != self._token_stamp:
            self._token_stamp = seen
            try:
                self._tokens = _tokens_in(self._token_file)
            except ConfigurationError as error:
                self._tokens = []
                logger.error("the admin API rejects all tokens: %s", error, extra=event("admin.token_unusable"))
        return any(hmac.compare_digest(token, one) for one in self._tokens)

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
        if self._context is not None and self._context is not context:
            connection.context = self._context

    def _stamp_tls_files(self) -> object:
        return [stamp(path) for path in self._tls_files.values()]


def _tokens_in(path: Path) -> list[bytes]:
    return [token.encode() for token in tokens_in(path, "admin_token_file")]
