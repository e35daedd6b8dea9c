"""
`Connection`: sends one request to the admin API of one node.

It uses http.client. With aiohttp a command would take more than twice as long, and urllib would send a request for
127.0.0.1 to the proxy that the environment names.
"""

from __future__ import annotations

import http.client
import ssl
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from pydrm.client.credentials import Credentials
from pydrm.client.errors import Unanswered
from pydrm.errors import ConfigurationError
from pydrm.system.unix_socket import connected

_TLS_HINTS = {
    "CERTIFICATE_VERIFY_FAILED": "; PYDRM_TLS_CA must name the file with the CA of its certificate",
    "WRONG_VERSION_NUMBER": "; it has no TLS there, so write http://",
}
_ADMIN_HINT = "; a node listens there if it runs and its setting `admin` has this address"
_PORT_HINT = "; without a port this is port {port}, and most nodes have the admin API at 8001"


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
