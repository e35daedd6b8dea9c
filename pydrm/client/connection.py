"""
`Connection`: sends one request to the admin API of one node.

It uses http.client. With aiohttp a command would take more than twice as long, and urllib would send a request for
127.0.0.1 to the proxy that the environment names.
"""

from __future__ import annotations

import http.client
import json
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from pydrm.errors import ClusterRefused, ConfigurationError, DrmError, InvalidResource, Unavailable
from pydrm.system.tls_context import context_of, load_pair, node_named_in
from pydrm.system.token_file import tokens_in
from pydrm.system.unix_socket import connected

_TLS_HINTS = {
    "CERTIFICATE_VERIFY_FAILED": "; PYDRM_TLS_CA must name the file with the CA of its certificate",
    "WRONG_VERSION_NUMBER": "; it has no TLS there, so write http://",
}
_ADMIN_HINT = "; a node listens there if it runs and its setting `admin` has this address"
_PORT_HINT = "; without a port this is port {port}, and most nodes have the admin API at 8001"

_UNKNOWN = ("no-majority", "timeout", "unsent")


class Address(NamedTuple):
    """
    Where a node has its admin API.

    Attributes:
        port: None if *url* has none.
        path: That of a Unix socket; "" for TCP.
    """

    url: str
    host: str
    port: int | None
    is_secure: bool
    path: str = ""

    @classmethod
    def read(cls, text: str) -> Address:
        """
        Read a URL, host:port, the port of a node on this machine, or unix:PATH.

        Raises:
            ConfigurationError: *text* is none of these.
        """
        if text.startswith("unix:"):
            return cls(text, "localhost", None, is_secure=False, path=text.removeprefix("unix:"))
        shown = f"127.0.0.1:{text}" if text.isdecimal() else text
        url = shown if "://" in shown else f"http://{shown}"
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port
        except ValueError as error:
            raise ConfigurationError(f"{text!r} is not a URL: {error}", field="admin") from error
        if parts.scheme not in ("http", "https") or not host or parts.username is not None:
            raise ConfigurationError(f"must be http://host:port or https://host:port, not {_shown(url)}", field="admin")
        return cls(url.rstrip("/"), host, port, parts.scheme == "https")


class HttpRequest(NamedTuple):
    """
    Attributes:
        path: With the query, but for the time limit.
        may_repeat, is_done_if: See `Nodes.post`.
    """

    method: str
    path: str
    body: bytes | None = None
    may_repeat: bool = True
    is_done_if: str = ""


class HttpConnection:
    """
    A connection for one request. It is closed by `close`, or when a method raises.

    The methods raise Unanswered.
    """

    def __init__(self, address: Address, credentials: Credentials, *, timeout_s: float) -> None:
        self._address = address
        self._headers = credentials.headers()
        self._timeout_s = timeout_s
        if address.is_secure:
            context = credentials.context()
            self._http: http.client.HTTPConnection = http.client.HTTPSConnection(
                address.host, address.port, timeout=timeout_s, context=context
            )
        elif address.path:
            self._http = _LocalConnection(Path(address.path), timeout=timeout_s)
        else:
            self._http = http.client.HTTPConnection(address.host, address.port, timeout=timeout_s)
        self._credentials = credentials

    def open(self) -> None:
        """Connect. If this raises, the node has received nothing."""
        try:
            self._http.connect()
            if self._address.is_secure:
                self._credentials.check_server(self._http.sock)
        except (OSError, Unanswered) as error:
            self.close()
            hint = "" if self._address.port or self._address.path else _PORT_HINT.format(port=self._http.default_port)
            if isinstance(error, ConnectionRefusedError) and not hint and not self._address.path:
                hint = _ADMIN_HINT
            if isinstance(error, ssl.SSLError):
                hint = _TLS_HINTS.get(error.reason, hint)
            raise Unanswered(
                f"cannot reach a node at {self._address.url}: {error}{hint}", reason="unreachable", unsent=True
            ) from error

    def exchange(self, request: HttpRequest, *, timeout_s: float, grace_s: float) -> tuple[int, bytes]:
        """
        Send *request*; return the status and the body of the answer.

        Args:
            timeout_s: How long the node may take. It answers a change only then if it has no majority, so the client
                waits *grace_s* longer.
        """
        url = self._address.url
        self._http.sock.settimeout(timeout_s + grace_s)
        path = request.path
        if request.method == "POST":
            path += f"{'&' if '?' in path else '?'}timeout={timeout_s:g}"
        headers = self._headers if request.body is None else {**self._headers, "Content-Type": "application/json"}
        try:
            self._http.request(request.method, path, request.body, headers)
            response = self._http.getresponse()
            return response.status, response.read()
        except TimeoutError as error:
            raise Unanswered(f"no answer from {url} within {timeout_s:g} s", reason="timeout") from error
        except (OSError, http.client.HTTPException) as error:
            hint = "" if self._address.is_secure else "; if it expects TLS, write https://"
            raise Unanswered(f"{url} gave no answer: {error}{hint}", reason="unreachable") from error
        finally:
            self.close()

    def close(self) -> None:
        self._http.close()


class _LocalConnection(http.client.HTTPConnection):
    def __init__(self, path: Path, *, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path
        self._timeout_s = timeout

    def connect(self) -> None:
        self.sock = connected(self._path, self._timeout_s)


def _shown(url: str) -> str:
    """Return *url* for an error, without a password."""
    return repr(url if "@" not in url else f"{url.partition('://')[0]}://...@{url.rpartition('@')[2]}")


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


class Unanswered(Unavailable):
    """
    No node has carried the request out, or none has confirmed it.

    Attributes:
        reason: "unreachable", "timeout", "no-majority" or "unsent".
        unsent: Whether the request will certainly never take effect.
    """

    def __init__(self, message: str, *, reason: str, unsent: bool = False) -> None:
        super().__init__(message)
        self.reason = reason
        self.unsent = unsent


def failure_of(status: int, content: bytes, url: str) -> DrmError:
    """Return the error for an answer with a *status* other than 200, from the node at *url*."""
    try:
        answer: Any = json.loads(content)
        text, reason = str(answer["error"]), str(answer["reason"])
        resource, field = str(answer.get("resource") or ""), str(answer.get("field") or "")
    except (ValueError, TypeError, KeyError, AttributeError):
        return ConfigurationError(f"{url} is not the admin API of a node", field="admin")
    if status == HTTPStatus.UNAUTHORIZED:
        way_out = "PYDRM_ADMIN_TOKEN_FILE must name a file with its token"
        if url.startswith("https"):
            way_out += ", or PYDRM_TLS_CERT, PYDRM_TLS_KEY and PYDRM_TLS_CA a certificate of its CA"
        return ConfigurationError(f"{url} does not know this client: {way_out}", field="admin_token_file")
    if status == HTTPStatus.FORBIDDEN:
        return ConfigurationError(text, field="admin")
    if reason in _UNKNOWN:
        return Unanswered(text, reason=reason, unsent=reason == "unsent")
    if status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
        return ClusterRefused(text, reason=reason)
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return DrmError(text)
    if resource:
        # The class writes the beginning itself.
        return InvalidResource(
            text.removeprefix(f"resource {resource!r}, field {field!r}: "), resource=resource, field=field
        )
    return ConfigurationError(text.removeprefix(f"{field}: ") if field else text, field=field)
