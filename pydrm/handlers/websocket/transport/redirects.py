"""
Follows the redirects of an opening handshake (RFC 6455, section 4.1), by the rules in `http.redirects`.

Subprotocols and a login in the URL count as headers. What is sent once the connection is open counts as the request's
body, because many servers expect the credentials there.
"""

import ssl

import attrs
from msgspec.structs import replace
from websockets.exceptions import InvalidHandshake, InvalidStatus
from websockets.headers import build_authorization_basic, build_host
lazy from multidict import CIMultiDict

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.handlers.fields.route import CLIENT_CERTIFICATE, tls_files
from pydrm.handlers.http.redirects import Request, follow_redirects, is_redirect, redirect_note, target_of
from pydrm.handlers.http.response import HttpResponse, RequestFailed
from pydrm.handlers.net.connect import ProxyRefused
from pydrm.handlers.net.tls import TlsContexts
from pydrm.handlers.websocket.endpoint import Endpoint, url_parts
from pydrm.handlers.websocket.transport.connection import connect
from pydrm.handlers.websocket.transport.handshake import split_subprotocols
from pydrm.handlers.websocket.transport.interface import WebsocketConnection

# For redirects from ws to wss.
_tls = TlsContexts()


class RedirectFailed(InvalidHandshake):
    """A redirect was not followed, or another origin rejected the handshake. *response* is the last one."""

    def __init__(self, cause: str, response: HttpResponse) -> None:
        super().__init__(cause)
        self.response = response


async def connect_with_redirects(
    context: HoldContext, endpoint: Endpoint, tls: ssl.SSLContext | None
) -> WebsocketConnection:
    """Open a connection. Follow redirects if *endpoint* allows it, or else name their target."""
    if endpoint.options.follow_redirects:
        return await _follow(context, endpoint, tls)
    try:
        return await connect(context, endpoint, tls)
    except InvalidStatus as error:
        if not is_redirect(response := response_of(error)):
            raise
    cause = f"refused with HTTP status {response.status}, a redirect, which is not followed"
    remedy = f"change url to {target_of(endpoint.url, response)}, or set follow_redirects"
    raise RedirectFailed(f"{cause}; {remedy}", response)


def response_of(error: InvalidStatus) -> HttpResponse:
    """Return the response that rejected a handshake. For a repeated header, a lookup returns the first value."""
    response = error.response
    return HttpResponse(response.status_code, CIMultiDict(response.headers.raw_items()), bytes(response.body or b""))


async def _follow(context: HoldContext, endpoint: Endpoint, tls: ssl.SSLContext | None) -> WebsocketConnection:
    first, options = _request_of(endpoint), attrs.evolve(endpoint.options, subprotocols=())
    connection: WebsocketConnection | None = None
    redirects: list[HttpResponse] = []

    async def handshake(request: Request) -> HttpResponse:
        nonlocal connection
        url, uri = url_parts(request.url)
        hop = replace(endpoint, url=url, uri=uri, headers=request.headers, options=options)
        try:
            hop_tls = (tls or await _tls.of(**tls_files(context.resource))) if uri.secure else None
            connection = await connect(context, hop, hop_tls)
        except InvalidStatus as error:
            if is_redirect(response := response_of(error)):
                redirects.append(response)
                return response
            if note := redirect_note(first.url, url):
                raise RedirectFailed(f"refused with HTTP status {response.status}{note}", response) from None
            raise
        except OSError as error:
            if not redirects or isinstance(error, ProxyRefused):
                raise
            raise OSError(f"after a redirect: {error}") from error
        return HttpResponse(101, {}, b"")

    try:
        await follow_redirects(
            context, first, handshake, has_certificate=bool(tls_files(context.resource, CLIENT_CERTIFICATE))
        )
    except RequestFailed as error:
        raise RedirectFailed(str(error), redirects[-1]) from None
    assert connection is not None, "any other response raises"
    return connection


def _request_of(endpoint: Endpoint) -> Request:
    uri = endpoint.uri
    subprotocols, headers = split_subprotocols(endpoint)
    if subprotocols:
        headers["Sec-WebSocket-Protocol"] = ", ".join(subprotocols)
    if uri.user_info is not None and "authorization" not in map(str.lower, headers):
        headers["Authorization"] = build_authorization_basic(*uri.user_info)
    url = f"{'wss' if uri.secure else 'ws'}://{build_host(uri.host, uri.port, uri.secure)}{uri.resource_name}"
    may_log_in = bool(endpoint.subscribe or endpoint.unsubscribe or endpoint.options.on_connect)
    return Request("GET", url, headers, has_messages=may_log_in)
