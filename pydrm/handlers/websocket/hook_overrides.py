"""
`given`: puts the url, headers and messages of a hook into an endpoint; `Hidden` keeps them out of all texts.

A hook gives credentials as they are, with no reference that could be shown instead. So each of their parts is hidden: a
third party may repeat one in the reason for which it closes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from urllib.parse import unquote, urlsplit

import attrs
from msgspec.structs import replace
from websockets.exceptions import InvalidURI
from websockets.uri import WebSocketURI

from pydrm.agent.handles.hold import Hold
from pydrm.errors import Temporary
from pydrm.handlers.fields.reader import InvalidField, plain_headers
from pydrm.handlers.fields.secrets import Secrets
from pydrm.handlers.websocket.connect_hook import Connect
from pydrm.handlers.websocket.endpoint import Endpoint, message_text, url_parts

# Shorter texts, such as "1", are part of too many others.
_HIDDEN_CHARACTERS_MIN = 4
_HIDDEN_DIGITS_MIN = 6

# The members of a message that say what it is for. Their values are in no login secret, and explain a refusal.
_PURPOSES = frozenset({"op", "type", "event", "method", "action", "cmd", "command", "channel", "channels"})

# The query of a url in the text of an error: HTTP clients show the url that they asked, signature and all.
_QUERY = re.compile(r"(https?://[^\s?'\"]*\?)[^\s'\"]+")


def connect_of(endpoint: Endpoint, hold: Hold) -> Connect:
    """Return the `Connect` for a hook, with the values of the definition, filled in."""
    return Connect(endpoint.url, dict(endpoint.headers), list(endpoint.subscribe), hold)


def given(endpoint: Endpoint, connect: Connect) -> Endpoint:
    """
    Return *endpoint* with the url, headers and first messages of *connect*.

    Raises:
        Temporary: One of them cannot be used. The error names it, and does not show it.
    """
    url, uri = (endpoint.url, endpoint.uri) if connect.url == endpoint.url else _url(connect.url)
    return replace(
        endpoint, url=url, uri=uri, headers=_headers(connect.headers), subscribe=tuple(_messages(connect.subscribe))
    )


@attrs.frozen(repr=False, kw_only=True)
class Hidden(Secrets):
    """
    The secrets of a definition, and those that a hook gives for one connection.

    Attributes:
        connect: The hook's own, also after an error half-way.
        known: The values of the definition. They are no secrets, or are hidden already.
    """

    connect: Connect
    known: frozenset[str | bytes]

    @classmethod
    def of(cls, secrets: Secrets, connect: Connect, endpoint: Endpoint) -> Hidden:
        known = {endpoint.url, *_url_texts(endpoint.url), *endpoint.headers.values(), *endpoint.subscribe}
        return cls(values=secrets.values, connect=connect, known=frozenset(known))

    def redact(self, text: str) -> str:
        """Return *text* without the secrets, and without anything that the hook gave."""
        text = _QUERY.sub(r"\1...", super().redact(text))
        for value in sorted({*self._texts()} - self.known, key=len, reverse=True):
            if len(value) >= _HIDDEN_CHARACTERS_MIN:
                text = Secrets({"on_connect": value}).redact(text)
        return text

    def _texts(self) -> Iterator[str]:
        connect = self.connect
        if isinstance(connect.url, str):
            yield connect.url
            yield from _url_texts(connect.url)
        yield from _json_texts(connect.headers)
        yield from _json_texts(connect.subscribe)


def _url_texts(url: str) -> Iterator[str]:
    """Yield the parts of *url* that may be secret, as they are written and decoded."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return
    login = parts.netloc.rpartition("@")[0].split(":")
    for text in (*parts.path.split("/"), *re.split("[&=]", parts.query), *login, parts.query):
        yield text
        yield unquote(text)


def _json_texts(value: object, name: object = None) -> Iterator[str]:
    """Yield the texts and numbers in *value*, but not the names of members."""
    if isinstance(value, Mapping):
        for member, item in value.items():
            yield from _json_texts(item, member)
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _json_texts(item, name)
    elif isinstance(value, (str, bytes)):
        if name not in _PURPOSES:
            yield from _text_parts(value if isinstance(value, str) else value.decode(errors="replace"))
    elif isinstance(value, (int, float)) and len(str(value)) >= _HIDDEN_DIGITS_MIN:
        yield str(value)


def _text_parts(text: str) -> Iterator[str]:
    """Yield *text* and its parts: it may be JSON, or words such as "Bearer" and a token."""
    yield text
    try:
        inner = json.loads(text) if text[:1] in ("{", "[") else None
    except (ValueError, RecursionError):
        inner = None
    yield from _json_texts(inner) if inner is not None else text.split()


def _url(url: object) -> tuple[str, WebSocketURI]:
    try:
        if isinstance(url, str) and url.isprintable() and " " not in url:
            return url_parts(url)
    except (ValueError, InvalidURI):
        pass
    raise Temporary("on_connect gave a url that does not begin with ws:// or wss:// and a host, or has spaces")


def _headers(value: object) -> Mapping[str, str]:
    if isinstance(value, Mapping):
        value = {str(name): str(line) if isinstance(line, (int, float)) else line for name, line in value.items()}
    try:
        return plain_headers(value, {})  # type: ignore[arg-type]  # it checks any value
    except InvalidField as error:
        raise Temporary(f"on_connect gave headers that cannot be sent: {error}") from None


def _messages(value: object) -> Iterator[str | bytes]:
    if value is None:
        return
    for message in value if isinstance(value, (list, tuple)) else [value]:
        try:
            yield message if isinstance(message, (str, bytes)) else message_text(message)
        except (TypeError, ValueError, RecursionError) as error:
            raise Temporary(f"on_connect gave a message that cannot be sent as JSON: {type(error).__name__}") from None
