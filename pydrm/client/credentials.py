"""`Credentials`: the token and the certificates by which a client shows who it is."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

from pydrm.client.errors import Unanswered
from pydrm.errors import ConfigurationError
from pydrm.system.tls_context import context_of, load_pair, node_named_in
from pydrm.system.token_file import tokens_in


class Credentials:
    """
    The files are read for each request, so they may be replaced.

    Args:
        token_file: Its first line is the token.
        cert, key, ca: PEM files for https. Without *ca*, servers need a certificate for their host name from a CA that
            this machine trusts.
    """

    def __init__(
        self,
        *,
        token_file: Path | None = None,
        cert: Path | None = None,
        key: Path | None = None,
        ca: Path | None = None,
    ) -> None:
        if (cert is None) != (key is None):
            raise ConfigurationError("tls_cert and tls_key belong together", field="tls_key" if cert else "tls_cert")
        self._token_file = token_file
        self._cert, self._key, self._ca = cert, key, ca

    def headers(self) -> dict[str, str]:
        """Return the header with the token, if there is one. Raises ConfigurationError if its file has none."""
        if self._token_file is None:
            return {}
        return {"Authorization": f"Bearer {tokens_in(self._token_file, 'admin_token_file')[0]}"}

    def context(self) -> ssl.SSLContext:
        """Return the TLS settings for a connection to a node. Raises ConfigurationError."""
        if self._ca is not None:
            return context_of(ssl.PROTOCOL_TLS_CLIENT, cert=self._cert, key=self._key, ca=self._ca)
        context = ssl.create_default_context()
        if self._cert is not None and self._key is not None:
            load_pair(context, self._cert, self._key)
        return context

    def check_server(self, connected: Any) -> None:
        """Refuse a server that has a certificate of the CA and is no node. Raises Unanswered."""
        if self._ca is not None and not node_named_in(connected.getpeercert())[1]:
            raise Unanswered("its certificate names no node", reason="unreachable", unsent=True)
