"""Applies the URL, headers, messages and maximum age set by an `on_connect` hook to an endpoint."""

from collections.abc import Iterator

import attrs
from msgspec.structs import replace
from websockets.exceptions import InvalidURI
from websockets.uri import WebSocketURI

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.errors import Temporary
from pydrm.handlers.http.connect_hook import Connect
from pydrm.handlers.http.hook_values import checked_headers, checked_max_age
from pydrm.handlers.websocket.endpoint import Endpoint, message_text, url_parts


def connect_of(endpoint: Endpoint, context: HoldContext) -> Connect:
    """Build the `Connect` object for a hook from the rendered definition."""
    return Connect(
        endpoint.url,
        dict(endpoint.headers),
        list(endpoint.subscribe),
        context.hold,
        endpoint.options.max_age_s,
        context.attempts.needs_credentials,
    )


def apply_overrides(endpoint: Endpoint, connect: Connect) -> Endpoint:
    """
    Return *endpoint* with the url, headers, first messages and maximum age of *connect*.

    Raises:
        Temporary: One of them is invalid. The message says which, without showing its value.
    """
    url, uri = (endpoint.url, endpoint.uri) if connect.url == endpoint.url else _url(connect.url)
    options = endpoint.options
    if connect.max_age != options.max_age_s:
        options = attrs.evolve(options, max_age_s=checked_max_age(connect.max_age))
    return replace(
        endpoint,
        url=url,
        uri=uri,
        options=options,
        headers=checked_headers(connect.headers, "on_connect"),
        subscribe=tuple(_messages(connect.subscribe)),
    )


def _url(url: object) -> tuple[str, WebSocketURI]:
    try:
        if isinstance(url, str) and url.isprintable() and " " not in url:
            return url_parts(url)
    except ValueError, InvalidURI:
        pass
    raise Temporary("on_connect set an invalid URL: expected ws:// or wss://, a host, and no spaces")


def _messages(value: object) -> Iterator[str | bytes]:
    if value is None:
        return
    for message in value if isinstance(value, (list, tuple)) else [value]:
        try:
            yield message if isinstance(message, (str, bytes)) else message_text(message)
        except (TypeError, ValueError, RecursionError) as error:
            raise Temporary(f"on_connect set a message that is not JSON serializable: {type(error).__name__}") from None
