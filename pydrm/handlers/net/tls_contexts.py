"""
`TlsContexts`: the TLS contexts of clients, by the file of CAs that they trust.

Contexts are shared, because making one takes tens of milliseconds. One is made anew when its file has changed.
"""

from __future__ import annotations

import ssl
from pathlib import Path


class TlsContexts:
    """
    Args:
        protocols: Offered to servers by ALPN (RFC 7301).
    """

    def __init__(self, *protocols: str) -> None:
        self._protocols = protocols
        self._known: dict[str, tuple[int, ssl.SSLContext]] = {}

    def of(self, ca: str = "") -> ssl.SSLContext:
        """Return the context for the PEM file *ca*, or for the system's CAs. Raises OSError if it cannot be read."""
        if not ca:
            changed = 0
        else:
            try:
                changed = Path(ca).stat().st_mtime_ns
            except OSError as error:
                raise OSError(f"tls_ca {ca}: {error.strerror}") from None
        known = self._known.get(ca)
        if known is None or known[0] != changed:
            try:
                context = ssl.create_default_context(cafile=ca or None)
            except OSError as error:
                raise OSError(f"tls_ca {ca}: {error}") from None
            if self._protocols:
                context.set_alpn_protocols(list(self._protocols))
            known = self._known[ca] = (changed, context)
        return known[1]
