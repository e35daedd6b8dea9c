"""
`HttpClient`: sends the HTTP requests of pollers, webhooks and sources, each under a hold.

    Rule 1.  The hold is checked right before a request is written. Connecting may take seconds, and if the process is
             frozen meanwhile, another node may have taken the resource over.
    Rule 2.  Redirects are not followed: they would take the headers, and the secrets in them, to another server.
    Rule 3.  Cookies are not kept: what a server sets for one resource is not for another one.
    Rule 4.  No more of a body is read than the caller allows, unpacked.
    Rule 5.  A connection that was kept from an earlier request may be lost, or have an answer on it that belongs to no
             request. Neither is a failure of this request: it is sent on a new connection (RFC 9110, section 9.2.2).
             So it is if the name of the server has another address by now.

The one module of the kinds and sources that knows aiohttp. Loading aiohttp takes tenths of a second, so this module is
imported when the first resource needs it.
"""

from __future__ import annotations

import asyncio
import contextlib
import select
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from functools import lru_cache, partial
from typing import Any
from weakref import WeakKeyDictionary

import aiohttp
import attrs
from aiohttp.client_proto import ResponseHandler
from websockets.proxy import Proxy
from yarl import URL

from pydrm.agent.handles.hold import Hold
from pydrm.errors import Fenced
from pydrm.handlers.fields.route import DIRECT, Route
from pydrm.handlers.http.response import BodyTooLong, Decompressor, HttpResponse, RequestFailed, read_head
from pydrm.handlers.net.abort import stop_sending
from pydrm.handlers.net.connect import (
    ProxyRefused,
    Target,
    TlsContexts,
    connect_to,
    connect_to_proxy,
    proxy_authorization,
    proxy_for,
)
from pydrm.handlers.net.urls import as_sent
from pydrm.system.dns import Address, numeric_host, resolve

KEEPALIVE_S = 15.0
READ_BYTES = 64 * 1024

# The most for a connection, however long a request may take: a long poll may take an hour.
CONNECT_TIMEOUT_S = 30.0

# How long the body of a response is read that only matters for its status, to keep the connection.
DRAIN_S = 1.0

# A connection that is never idle would stay with an address that its name has no more. So the name is looked up again
# after this time, and the connection is kept if there is no answer soon.
LOOK_UP_AGAIN_S = 10.0
LOOK_UP_TIMEOUT_S = 1.0

# For how long the addresses of a name are used for new connections. Many servers close the connection after each
# response, and a look-up for each request would be a burden for the name server.
NAMES_KEPT_S = 10.0
NAMES_KEPT_MAX = 1000

# A longer line or header makes a response malformed. aiohttp's own limit, 8,190 bytes, is below what some servers send.
HEADER_BYTES_MAX = 64 * 1024

# Returns why an address must not be connected to, or "".
AddressCheck = Callable[[str], str]


@attrs.define
class _Sending:
    """
    Attributes:
        proxy: The proxy that the request goes through.
        begun: Whether some of the request may have left.
        connects: Whether a connection was made for this request.
        kept: Whether the request was written to a connection that was kept from an earlier one.
        fresh: Whether no kept connection may be used.
        unpacked: Whether aiohttp unpacks the response.
        received: The beginning of what came on the connection since the request was sent, if only the status matters.
    """

    hold: Hold
    timeout_s: float
    proxy: Proxy | None = None
    begun: bool = False
    connects: bool = False
    kept: bool = False
    fresh: bool = False
    unpacked: bool = False
    received: bytearray | None = None


class _KeptUnusable(aiohttp.ClientError):
    """Nothing was written, because the connection is an old one that cannot be trusted. It is closed."""


class _NotConnected(aiohttp.ClientError):
    """There is no connection; the cause says why."""


_sending: ContextVar[_Sending] = ContextVar("pydrm_sending")

_tls = TlsContexts("http/1.1")
# Made here, because this module is imported in a thread.
_tls.of()


# Pollers request some thousands of urls again and again; yarl's own cache is for some hundred.
@lru_cache(maxsize=16_384)
def _parsed(url: str) -> URL:
    # Unless it is said to be encoded, yarl decodes what it deems needless, and a signature over the url is wrong then.
    return URL(as_sent(url), encoded=True)


class HttpClient:
    """
    To be made, used and closed on the app's loop.

    Args:
        owner: The hold that has this client for itself, and with which the connections are cut. None: several holds
            share the connections, which are cut when the lease of the node ends.
        route: Where all requests go through, and which CAs are trusted.
        check: Asked about each address of a server before it is connected to, also if a proxy does that. The addresses
            of the proxy itself are not checked.
        keepalive_s: How long a connection stays open for the next request; None: each request has its own.
        unpacks: Whether bodies are unpacked as their Content-Encoding says.

    Attributes:
        route: See above.
    """

    def __init__(
        self,
        *,
        owner: Hold | None = None,
        route: Route = DIRECT,
        check: AddressCheck | None = None,
        keepalive_s: float | None = KEEPALIVE_S,
        unpacks: bool = True,
    ) -> None:
        self._owner = owner
        self.route = route
        self._check = check
        self._unpacks = unpacks
        self._names: dict[tuple[str, int], tuple[float, list[Address]]] = {}
        keeping: dict[str, Any] = {"force_close": True} if keepalive_s is None else {"keepalive_timeout": keepalive_s}
        self._session = aiohttp.ClientSession(
            # Connections are limited by budgets, for the cluster as a whole.
            connector=_Connector(self._connect, limit=0, **keeping),
            cookie_jar=aiohttp.DummyCookieJar(),
            # aiohttp takes no body that is not packed as its header says, and one that is cut short.
            auto_decompress=False,
            headers={"Accept-Encoding": "gzip, deflate"} if unpacks else None,
            request_class=_Request,
            max_line_size=HEADER_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
            timeout=aiohttp.ClientTimeout(total=None),
        )

    async def send(
        self,
        hold: Hold,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | str | None,
        *,
        timeout_s: float,
        bytes_max: int,
        status_only: bool = False,
    ) -> HttpResponse:
        """
        Send one request under *hold* and return the response.

        Args:
            status_only: Return a response without its body, which may be too long, malformed, or never end.

        Raises:
            RequestFailed: There was no whole response within *timeout_s*, or it is malformed.
            BodyTooLong: The body has more than *bytes_max*.
            Fenced: The hold was over before the request was written.
        """
        sending = _Sending(hold, timeout_s, unpacked=self._unpacks and _wants_other_codings(headers))
        if status_only:
            sending.received = bytearray()
        _sending.set(sending)
        try:
            to = _parsed(url)
            sending.proxy = proxy_for(self.route.proxy, to.scheme, to.raw_host or "", to.port or 0)
            async with (
                asyncio.timeout(timeout_s) as deadline,
                await self._request(sending, method, to, headers, body) as response,
            ):
                if status_only:
                    if not deadline.expired():
                        deadline.reschedule(None)
                    await _drain(response, bytes_max)
                    content = b""
                else:
                    unpacks = self._unpacks and not sending.unpacked
                    content = b"" if method == "HEAD" else await _read(response, bytes_max, unpacks=unpacks)
                return HttpResponse(response.status, response.headers, content)
        except TimeoutError:
            raise RequestFailed(f"no answer within {timeout_s:g} s", sent=sending.begun) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if sending.received is not None and isinstance(error, aiohttp.ClientResponseError):
                # aiohttp drops the status if the response is malformed later on.
                head, end, _ = sending.received.partition(b"\r\n\r\n")
                response_head = read_head(bytes(head)) if end else None
                if response_head is not None:
                    return response_head
            refused = error.__cause__.answer if isinstance(error.__cause__, ProxyRefused) else None
            raise RequestFailed(_text_of(error), sent=sending.begun, by_proxy=refused) from error

    async def close(self) -> None:
        await self._session.close()

    async def _request(
        self, sending: _Sending, method: str, url: URL, headers: Mapping[str, str], body: bytes | str | None
    ) -> aiohttp.ClientResponse:
        """Send a request and return the response, whose body is still to be read. This is rule 5."""
        forwarder: URL | None = None
        if sending.proxy is not None and _forwards(sending.proxy, url):
            headers = {**headers, **proxy_authorization(sending.proxy)}
            # Because of it, aiohttp puts the whole url into the request.
            forwarder = URL.build(scheme="http", host=sending.proxy.host, port=sending.proxy.port)
        while True:
            try:
                response = await self._session.request(
                    method,
                    url,
                    headers=headers,
                    data=body,
                    allow_redirects=False,
                    proxy=forwarder,
                    auto_decompress=sending.unpacked,
                )
            except _KeptUnusable:
                continue
            except (aiohttp.ServerDisconnectedError, aiohttp.ClientOSError):
                if not sending.kept:
                    raise
            else:
                # The server may have sent it before the request came (RFC 9110, section 15.5.9).
                if response.status != 408 or not sending.kept:
                    return response
                response.close()
            # Where one kept connection was lost, the others probably are, too.
            sending.kept, sending.fresh = False, True

    async def _connect(self, url: URL) -> ResponseHandler:
        """Return a new connection for a request of *url*. Raises OSError, ValueError and Fenced."""
        sending = _sending.get()
        sending.connects = True
        hold, shared, timeout_s = self._owner or sending.hold, self._owner is None, sending.timeout_s
        make = partial(_Protocol, asyncio.get_running_loop())
        tls = _tls.of(self.route.tls_ca) if url.scheme == "https" else None
        target = Target(url.raw_host or "", url.port or 0, tls)
        proxy = sending.proxy
        if proxy is None:
            return await connect_to(hold, make, target, timeout_s=timeout_s, shared=shared, look_up=self._look_up)
        if self._check is not None:
            await self._look_up(target.host, target.port)
        if _forwards(proxy, url):
            return await connect_to_proxy(hold, make, proxy, timeout_s=timeout_s, shared=shared)
        return await connect_to(hold, make, target, proxy, timeout_s=timeout_s, shared=shared)

    async def _look_up(self, host: str, port: int) -> list[Address]:
        """Return the addresses of *host*. Raises OSError if one of them is refused."""
        now_s = asyncio.get_running_loop().time()
        until_s, addresses = self._names.get((host, port), (now_s, []))
        if until_s > now_s:
            return addresses
        addresses = await resolve(host, port)
        if self._check is None:
            if len(self._names) >= NAMES_KEPT_MAX:
                self._names.clear()
            self._names[host, port] = (now_s + NAMES_KEPT_S, addresses)
            return addresses
        # Not kept, so what was checked is what is connected to.
        for problem in filter(None, map(self._check, map(numeric_host, addresses))):
            raise OSError(f"{host}: {problem}")
        return addresses


class _Protocol(ResponseHandler):
    """
    Attributes:
        received: Gets the beginning of what arrives, up to the end of the headers.
    """

    received: bytearray | None = None

    def data_received(self, data: bytes) -> None:
        if self.received is not None:
            self.received += data[:HEADER_BYTES_MAX]
            if len(self.received) >= HEADER_BYTES_MAX or b"\r\n\r\n" in self.received:
                self.received = None
        super().data_received(data)

    def close(self) -> None:
        # A request that timed out or was cancelled must not arrive later, after those of the next holder.
        if self.transport is not None:
            stop_sending(self.transport)
        super().close()


class _Connector(aiohttp.BaseConnector):
    """Keeps connections, and has *connect* make them."""

    def __init__(self, connect: Callable[[URL], Awaitable[ResponseHandler]], **keeping: Any) -> None:
        super().__init__(**keeping)
        self._connect = connect

    async def _create_connection(self, req: aiohttp.ClientRequest, traces: Any, timeout: Any) -> ResponseHandler:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                return await self._connect(req.url)
        except (OSError, ValueError) as error:
            problem = str(error) or f"no answer within {CONNECT_TIMEOUT_S:g} s"
            raise _NotConnected(f"cannot connect to {req.url.host}:{req.url.port}: {problem}") from error


class _Request(aiohttp.ClientRequest):
    async def send(self, conn: Any) -> aiohttp.ClientResponse:
        sending = _sending.get()
        sending.kept, sending.connects = not sending.connects, False
        if sending.kept and (
            sending.fresh or await _has_moved(conn, sending.proxy or self.url) or not _is_silent(conn)
        ):
            raise _KeptUnusable
        # Nothing may be awaited from here on.
        if not sending.hold.valid:
            raise Fenced(f"the hold under token {sending.hold.token} was over before the request was sent")
        sending.begun = True
        if sending.received is not None:
            sending.received.clear()
        conn.protocol.received = sending.received
        return await super().send(conn)


# When the name of the server was looked up last, by kept connection.
_looked_up_at_s: WeakKeyDictionary[Any, float] = WeakKeyDictionary()


async def _has_moved(conn: Any, to: URL | Proxy) -> bool:
    """Whether the host of *to* no longer has the address that a kept connection leads to."""
    now_s = asyncio.get_running_loop().time()
    if now_s - _looked_up_at_s.setdefault(conn.protocol, now_s) < LOOK_UP_AGAIN_S:
        return False
    _looked_up_at_s[conn.protocol] = now_s
    host, peer = to.host or "", conn.transport.get_extra_info("peername")
    # An address is not looked up. The last label of a name is no number (RFC 3696, section 2).
    if peer is None or ":" in host or host[-1:].isdigit():
        return False
    with contextlib.suppress(OSError, UnicodeError):
        async with asyncio.timeout(LOOK_UP_TIMEOUT_S):
            return all(address[0] != peer[0] for _, address in await resolve(host, peer[1]))
    return False


def _forwards(proxy: Proxy, url: URL) -> bool:
    """Whether *proxy* gets the request itself, and not only the connection (RFC 9112, section 3.2.2)."""
    return url.scheme == "http" and proxy.scheme in ("http", "https")


def _is_silent(conn: Any) -> bool:
    """Whether a kept connection is open, and nothing came on it since its last response (RFC 9112, section 9.2)."""
    if conn.protocol.should_close:
        return False
    # Unread data counts, too.
    arrived = select.poll()
    arrived.register(conn.transport.get_extra_info("socket").fileno(), select.POLLIN)
    return not arrived.poll(0)


async def _drain(response: aiohttp.ClientResponse, bytes_max: int) -> None:
    """Read the body, so that the connection can be kept. Cut the connection if that is not quickly done."""
    try:
        async with asyncio.timeout(DRAIN_S):
            await _read(response, bytes_max, unpacks=False)
    except (BodyTooLong, aiohttp.ClientError, OSError, ValueError):
        response.close()


async def _read(response: aiohttp.ClientResponse, bytes_max: int, *, unpacks: bool) -> bytes:
    """Return the whole body. Raises BodyTooLong, with the connection cut, if it has more than *bytes_max*."""
    length = response.content_length
    if length is not None and length <= bytes_max and "Content-Encoding" not in response.headers:
        return await response.read()
    if length is not None and length > bytes_max:
        response.close()
        raise BodyTooLong(f"the body has {length} bytes, more than {bytes_max}")
    unpacker = Decompressor(response.headers.get("Content-Encoding", "") if unpacks else "")
    chunks, size = [], 0
    # Unpacked as it is read, so a small response that unpacks to a huge one is cut off as well.
    async for chunk in response.content.iter_chunked(READ_BYTES):
        chunks.append(unpacker.feed(chunk, bytes_max - size))
        size += len(chunks[-1])
        if size > bytes_max:
            response.close()
            raise BodyTooLong(f"the body has more than {bytes_max} bytes")
    return b"".join([*chunks, unpacker.end()])


def _wants_other_codings(headers: Mapping[str, str]) -> bool:
    """Whether a request with *headers* asks for a packed body that `Decompressor` does not know, and aiohttp may."""
    asked = "".join(value.lower() for name, value in headers.items() if name.lower() == "accept-encoding")
    return "br" in asked or "zstd" in asked


def _text_of(error: Exception) -> str:
    """A description of *error* without the url, which may hold a secret."""
    match error:
        case aiohttp.InvalidURL():
            return "the url cannot be used"
        case aiohttp.ClientResponseError():
            # `str(error)` would contain the whole request.
            return f"the response is malformed: {error.message.splitlines()[0] if error.message else error.status}"
        case aiohttp.ClientPayloadError() if isinstance(error.__cause__, aiohttp.http.HttpProcessingError):
            return f"the body is malformed: {error.__cause__.message}"
        case _:
            return str(error) or type(error).__name__
