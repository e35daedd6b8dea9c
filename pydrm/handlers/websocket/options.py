"""
`WebsocketOptions`: the fields of a websocket resource that are not templates, and the readers specific to them.

The defaults and limits are in the table `endpoint.FIELDS`.
"""

import attrs

from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.checkpoint import PositionPath
from pydrm.handlers.fields.reader import TOKEN, InvalidField, Read, Values, choice


@attrs.frozen
class WebsocketOptions:
    """
    Options of a connection. Resources with equal options share one instance.

    Attributes:
        on_message: The name of the message callback; if empty, messages are dropped.
        open_timeout_s: Timeout for connecting and subscribing.
        ping_interval_s: Interval between pings; None disables them.
        ping_timeout_s: Timeout for a pong; None disables it.
        idle_timeout_s: The connection is aborted after this time without a message; None disables the timeout.
        queue: The maximum number of single-frame messages waiting for the callback.
        when_full: The overflow policy of the queue: "wait", "drop_oldest" or "disconnect".
        decodes: Whether messages are decoded from JSON.
        position: The path to the stream position in a decoded message, if any.
        compresses: Whether compression is offered.
        tls_ca: A PEM file with the CAs to trust; if empty, the system CAs are used.
        on_connect: The name of the hook that wraps each connection, if any.
        max_age_s: The age at which a connection is replaced; None means never.
        text_ping: A text message to send every `text_ping_every_s`, if any.
        text_pongs: Pairs of a keepalive message and its reply, which may be empty. Not a dict, to stay hashable.
        close_code: The code of a graceful close.
    """

    subprotocols: tuple[str, ...]
    on_message: str
    open_timeout_s: float
    ping_interval_s: float | None
    ping_timeout_s: float | None
    idle_timeout_s: float | None
    queue: int
    when_full: str
    decodes: bool
    position: PositionPath | None
    max_size: int
    compresses: bool
    tls_ca: str
    on_connect: str
    max_age_s: float | None
    text_ping: str
    text_ping_every_s: float
    text_pongs: tuple[tuple[str, str], ...]
    close_code: int = 1000
    follow_redirects: bool = False


def subprotocols(value: Json, values: Values) -> tuple[str, ...]:
    if value is None:
        return ()
    if not isinstance(value, list) or not value:
        raise InvalidField(f"must be a list of names, not {value!r}")
    for name in value:
        if not isinstance(name, str) or not TOKEN.fullmatch(name):
            raise InvalidField(f"{name!r} is not a valid subprotocol name")
    # Each may be named once (RFC 6455, section 4.1).
    return tuple(dict.fromkeys(str(name) for name in value))


def off_or(word: str) -> Read[bool]:
    """Accept *word*, which becomes True, or "off", the default."""
    read = choice("off", word)
    return lambda value, values: read(value, values) == word


def close_code(value: Json, values: Values) -> int:
    """Accept a code that a client may send in a close frame (RFC 6455, section 7.4). The default is 1000."""
    if value is None:
        return 1000
    if not isinstance(value, int) or not (1000 <= value <= 1003 or 1007 <= value <= 1013 or 3000 <= value <= 4999):
        raise InvalidField(f"must be a close code: 1000 to 1003, 1007 to 1013, or 3000 to 4999, not {value!r}")
    return value


def text_pongs(value: Json, values: Values) -> tuple[tuple[str, str], ...]:
    if value is None:
        return ()
    if not isinstance(value, dict) or not all(isinstance(pong, str) for pong in value.values()):
        raise InvalidField(f"must be a mapping of ping strings to reply strings, not {value!r}")
    return tuple((ping, str(pong)) for ping, pong in value.items())
