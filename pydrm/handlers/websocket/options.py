"""
`WebsocketOptions`: the fields of a websocket resource that have no templates.
"""

from __future__ import annotations

from typing import Any

import attrs

from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.reader import (
    TOKEN,
    FieldReader,
    InvalidField,
    Read,
    Values,
    callback_name,
    choice,
    seconds,
    seconds_or_off,
    whole_number,
)
from pydrm.handlers.fields.route import tls_ca_path
from pydrm.handlers.websocket.lenient_fields import NO_NEWER_OPTIONS, NewerOptions, newer_options
from pydrm.handlers.websocket.position_path import PositionPath, position_of

OPEN_TIMEOUT_S = 10.0
PING_S = 20.0
QUEUE_DEFAULT = 16
QUEUE_MAX = 1_000_000
MESSAGE_BYTES_DEFAULT = 1024 * 1024
MESSAGE_BYTES_MAX = 256 * 1024 * 1024

_KNOWN_OPTIONS_MAX = 256
_known_options: dict[tuple[object, ...], WebsocketOptions] = {}


@attrs.frozen
class WebsocketOptions:
    """
    Attributes:
        on_message: The name of the callback that gets messages; "": messages are dropped.
        open_timeout_s: How long connecting and subscribing may take.
        ping_interval_s: None: no pings are sent.
        ping_timeout_s: How long the answer to a ping may take; None: for ever.
        idle_timeout_s: The connection is cut after this time without a message; None: never.
        queue: How many messages (of one frame each) may wait for the callback.
        when_full: What to do if the queue is full: "wait", "drop_oldest" or "disconnect".
        decodes: Whether messages are decoded from JSON.
        position: Where a decoded message has the position of the stream; None: nowhere.
        compresses: Whether messages may be compressed.
        tls_ca: A PEM file with the CAs to trust; "": those of the system.
        newer: The options that were no options in the first version.
    """

    subprotocols: tuple[str, ...] = ()
    on_message: str = ""
    open_timeout_s: float = OPEN_TIMEOUT_S
    ping_interval_s: float | None = PING_S
    ping_timeout_s: float | None = PING_S
    idle_timeout_s: float | None = None
    queue: int = QUEUE_DEFAULT
    when_full: str = "wait"
    decodes: bool = False
    position: PositionPath | None = None
    max_size: int = MESSAGE_BYTES_DEFAULT
    compresses: bool = False
    tls_ca: str = ""
    newer: NewerOptions = NO_NEWER_OPTIONS


def options_of(resource: Resource, read: FieldReader, *, secure: bool) -> WebsocketOptions:
    """
    Return the options of *resource*. Equal options are read once and shared, because thousands of resources may have
    the same ones, and reading them is a large part of the cost of opening a connection.

    Raises:
        InvalidResource: A field cannot be used; it is named.
    """
    newer = newer_options(resource)
    # The key has the types too, because True equals 1.
    key = (secure, newer, *((name, type(value), value) for name, value in resource.fields.items() if name in _READERS))
    try:
        if key in _known_options:
            return _known_options[key]
    except TypeError:  # a list cannot be part of a key
        return _read_options(read, newer, secure=secure)
    options = _read_options(read, newer, secure=secure)
    if len(_known_options) >= _KNOWN_OPTIONS_MAX:
        _known_options.clear()
    _known_options[key] = options
    return options


def _read_options(read: FieldReader, newer: NewerOptions, *, secure: bool) -> WebsocketOptions:
    options = WebsocketOptions(
        **{attribute: read.field(name, of) for name, (attribute, of) in _READERS.items()}, newer=newer
    )
    if options.position is not None and not options.decodes:
        raise read.wrong("checkpoint_field", 'needs decode = "json"')
    if options.tls_ca and not secure:
        raise read.wrong("tls_ca", "is for wss:// only")
    return options


def _subprotocols(value: Json, values: Values) -> tuple[str, ...]:
    if value is None:
        return ()
    if not isinstance(value, list) or not value:
        raise InvalidField(f"must be a list of names, not {value!r}")
    for name in value:
        if not isinstance(name, str) or not TOKEN.fullmatch(name):
            raise InvalidField(f"{name!r} cannot be the name of a subprotocol")
    # Each may be named once (RFC 6455, section 4.1).
    return tuple(dict.fromkeys(str(name) for name in value))


def _chosen(word: str) -> Read[bool]:
    """Accept *word*, which becomes True, or "off", the default."""
    read = choice("off", word)
    return lambda value, values: read(value, values) == word


# For each field: the attribute of `WebsocketOptions` that it sets, and its reader.
_READERS: dict[str, tuple[str, Read[Any]]] = {
    "subprotocols": ("subprotocols", _subprotocols),
    "on_message": ("on_message", callback_name()),
    "open_timeout": ("open_timeout_s", seconds(OPEN_TIMEOUT_S)),
    "ping_interval": ("ping_interval_s", seconds_or_off(PING_S)),
    "ping_timeout": ("ping_timeout_s", seconds_or_off(PING_S)),
    "idle_timeout": ("idle_timeout_s", seconds_or_off(None)),
    "queue": ("queue", whole_number(QUEUE_DEFAULT, 1, QUEUE_MAX)),
    "when_full": ("when_full", choice("wait", "drop_oldest", "disconnect")),
    "decode": ("decodes", _chosen("json")),
    "checkpoint_field": ("position", position_of),
    "max_size": ("max_size", whole_number(MESSAGE_BYTES_DEFAULT, 1, MESSAGE_BYTES_MAX)),
    "compression": ("compresses", _chosen("deflate")),
    "tls_ca": ("tls_ca", tls_ca_path),
}

OPTION_FIELDS = frozenset(_READERS)
