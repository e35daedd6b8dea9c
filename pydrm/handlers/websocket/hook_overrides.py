"""
Applies the URL, headers and messages set by an `on_connect` hook to an endpoint, and redacts them from errors.

A hook sets literal credentials, with no reference to show instead. So every part of its values is redacted, because a
server may echo one in its close reason.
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
from pydrm.text.redaction import REDACTED_CHARACTERS_MAX, redact

# Shorter strings, such as "1", would match too much unrelated text.
_HIDDEN_CHARACTERS_MIN = 4
_HIDDEN_DIGITS_MIN = 6

# Keys that describe the purpose of a message. Their values are never credentials, and help to explain a rejection.
_PURPOSES = frozenset({"op", "type", "event", "method", "action", "cmd", "command", "channel", "channels"})

# Matches a URL query in an error message. HTTP clients show the requested URL, including its signature.
_QUERY = re.compile(r"(https?://[^\s?'\"]*)(\?[^\s'\"]+)?")


def connect_of(endpoint: Endpoint, hold: Hold) -> Connect:
    """Build the `Connect` object for a hook from the rendered definition."""
    return Connect(endpoint.url, dict(endpoint.headers), list(endpoint.subscribe), hold)


def apply_overrides(endpoint: Endpoint, connect: Connect) -> Endpoint:
    """
    Return *endpoint* with the url, headers and first messages of *connect*.

    Raises:
        Temporary: One of them is invalid. The message says which, without showing its value.
    """
    url, uri = (endpoint.url, endpoint.uri) if connect.url == endpoint.url else _url(connect.url)
    return replace(
        endpoint, url=url, uri=uri, headers=_headers(connect.headers), subscribe=tuple(_messages(connect.subscribe))
    )


@attrs.frozen(repr=False, kw_only=True)
class HookSecrets(Secrets):
    """
    The secrets of a definition, plus the values that a hook sets for one connection.

    Attributes:
        connect: The object passed to the hook. Its values are redacted even if the hook fails partway.
        known: The values from the definition, which are either public or already redacted.
    """

    connect: Connect
    known: frozenset[str | bytes]

    @classmethod
    def of(cls, secrets: Secrets, connect: Connect, endpoint: Endpoint) -> HookSecrets:
        known = {endpoint.url, *_url_texts(endpoint.url), *endpoint.headers.values(), *endpoint.subscribe}
        return cls(values=secrets.values, connect=connect, known=frozenset(known))

    def redact(self, text: str, most: int = REDACTED_CHARACTERS_MAX) -> str:
        """Redact the secrets and all values set by the hook from *text*."""
        text = _QUERY.sub(lambda url: f"{url[1]}?..." if url[2] else url[0], super().redact(text))
        hidden = {
            value: "{on_connect}" for value in {*self._texts()} - self.known if len(value) >= _HIDDEN_CHARACTERS_MIN
        }
        # Fragments of a JSON message would include its public parts. Its strings are values of their own.
        messages = {value: hidden.pop(value) for value in [*hidden] if value.startswith(("{", "["))}
        return redact(redact(text, messages, parts=False), hidden, most=most)

    def _texts(self) -> Iterator[str]:
        connect = self.connect
        if isinstance(connect.url, str):
            yield connect.url
            yield from _url_texts(connect.url)
        yield from _json_texts(connect.headers)
        yield from _json_texts(connect.subscribe)


def _url_texts(url: str) -> Iterator[str]:
    """Yield the parts of *url* that may be secret, both verbatim and percent-decoded."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return
    login = parts.netloc.rpartition("@")[0].split(":")
    for text in (*parts.path.split("/"), *re.split("[&=]", parts.query), *login, parts.query):
        yield text
        yield unquote(text)


def _json_texts(value: object, name: object = None) -> Iterator[str]:
    """Yield the strings and numbers in *value*, excluding object keys."""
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
    raise Temporary("on_connect set an invalid URL: expected ws:// or wss://, a host, and no spaces")


def _headers(value: object) -> Mapping[str, str]:
    if isinstance(value, Mapping):
        value = {str(name): str(line) if isinstance(line, (int, float)) else line for name, line in value.items()}
    try:
        return plain_headers(value, {})  # type: ignore[arg-type]  # it checks any value
    except InvalidField as error:
        raise Temporary(f"on_connect set invalid headers: {error}") from None


def _messages(value: object) -> Iterator[str | bytes]:
    if value is None:
        return
    for message in value if isinstance(value, (list, tuple)) else [value]:
        try:
            yield message if isinstance(message, (str, bytes)) else message_text(message)
        except (TypeError, ValueError, RecursionError) as error:
            raise Temporary(f"on_connect set a message that is not JSON serializable: {type(error).__name__}") from None
