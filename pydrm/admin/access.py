"""
`Access`: who may use the admin API of a node.

    Rule 1.  If neither a token file nor TLS is configured, everyone who reaches the address may.
    Rule 2.  Otherwise a request must show one of the tokens, or a certificate that the cluster's CA has signed for a
             node or a client of this cluster. This is also true on loopback.
    Rule 3.  The files may be replaced while the node runs. A token file that cannot be read lets nobody in. While the
             TLS files do not fit together, as between two renames, those before them count.
"""

from __future__ import annotations

import hmac
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydrm.errors import ConfigurationError
from pydrm.system.log import event, get_logger
from pydrm.system.tls_context import client_named_in, context_of, stamp
from pydrm.system.token_file import tokens_in

__all__ = ["Access"]

logger = get_logger(__name__)


class Access:
    """
    Reads no file before `load`.

    Args:
        token_file: A file with tokens, one a line; None: there are no tokens.
        cert, key, ca: PEM files; None: the server has no TLS.

    Raises:
        ConfigurationError: Some of the three PEM files are missing.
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
            raise ConfigurationError("is missing: tls_cert, tls_key and tls_ca belong together", field=f"tls_{missing}")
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
        """Return the context for the server's sockets. It always has the newest files. None: the server has no TLS."""
        return self._context

    def load(self, cluster: str) -> None:
        """
        Read the files.

        Args:
            cluster: The cluster for which certificates count.

        Raises:
            ConfigurationError: A file cannot be used.
        """
        self._cluster = cluster
        if self._token_file is not None:
            self._token_stamp = stamp(self._token_file)
            self._tokens = _tokens_in(self._token_file)
        if self._tls_files:
            self._tls_stamp = self._look_at_tls_files()
            self._context = self._read_context()

    def lets_in(self, authorization: str, certificate: Mapping[str, Any] | None) -> bool:
        """
        Return whether a request is answered.

        Args:
            authorization: Its header of that name, or "".
            certificate: That of the client, as `getpeercert` returns it. The TLS library has checked who signed it.
        """
        if not self.is_restricted:
            return True
        if certificate and client_named_in(certificate)[0] == self._cluster:
            return True
        scheme, _, token = authorization.partition(" ")
        return scheme.lower() == "bearer" and self._knows(token.strip().encode(errors="surrogateescape"))

    def _knows(self, token: bytes) -> bool:
        if self._token_file is not None and (seen := stamp(self._token_file)) != self._token_stamp:
            self._token_stamp = seen
            try:
                self._tokens = _tokens_in(self._token_file)
            except ConfigurationError as error:
                self._tokens = []
                logger.error("no token opens the admin API: %s", error, extra=event("admin.token_unusable"))
        return any(hmac.compare_digest(token, one) for one in self._tokens)

    def _read_context(self) -> ssl.SSLContext:
        context = context_of(ssl.PROTOCOL_TLS_SERVER, **self._tls_files)
        # A client may show a token instead.
        context.verify_mode = ssl.CERT_OPTIONAL
        # OpenSSL calls this at the beginning of each handshake, also if the client names no server.
        context.sni_callback = self._take_newest
        return context

    def _take_newest(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        if (seen := self._look_at_tls_files()) != self._tls_stamp:
            self._tls_stamp = seen
            try:
                self._context = self._read_context()
            except ConfigurationError as error:
                logger.error(
                    "the admin API goes on with its certificate as it was: %s", error, extra=event("tls.files_unusable")
                )
        if self._context is not None and self._context is not context:
            connection.context = self._context

    def _look_at_tls_files(self) -> object:
        return [stamp(path) for path in self._tls_files.values()]


def _tokens_in(path: Path) -> list[bytes]:
    return [token.encode() for token in tokens_in(path, "admin_token_file")]
