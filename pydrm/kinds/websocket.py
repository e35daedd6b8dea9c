"""`Websocket`: a connection to a third party that one node keeps open."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from pydrm.kinds.described import CommonFields, DescribedResource, Payload, SecondsOrOff


class Websocket(DescribedResource):
    """
    A connection to a third party that one node keeps open.

    Args:
        url: `ws://` or `wss://`; a template. Redirects are not followed.
        headers: Further headers of the request that opens the connection; values are templates.
        subprotocols: In order of preference. A server may choose none of them. Those in a header
            `Sec-WebSocket-Protocol` follow.
        subscribe: Sent once connected: a text, an object (sent as JSON), or a list of them; templates.
        unsubscribe: The same, sent before a polite close.
        on_message: The name of the callback for messages. Without it they are read and dropped.
        on_connect: The name of the function that prepares each connection.
        decode: "json": the callback gets decoded values. Messages that are not JSON are counted and dropped. Default:
            "off".
        checkpoint_field: The position in a decoded message, such as "data.id". Needs `decode="json"`.
        checkpoint_start: The value of `{checkpoint}` while nothing is saved. Default: "".
        queue: How many messages may wait for the callback. Default: 16.
        when_full: What happens then. "wait": the connection is not read. "drop_oldest": the oldest message is dropped.
            "disconnect": the connection is cut. Default: "wait".
        max_size: Bytes of a message. A longer one ends the connection with code 1009. Default: 1 MiB.
        ping_interval: Seconds between pings, or "off". Default: 20.
        ping_timeout: Seconds for the answer to a ping, or "off". The time does not run while a callback keeps the
            connection from being read. Default: 20.
        idle_timeout: Seconds without a message after which the connection counts as broken, or "off". Pings do not
            count as messages. Default: "off".
        max_age: Seconds after which another connection is opened, or up to a tenth sooner, so that not all are replaced
            at once.
        text_ping: A text to send every `text_ping_every` seconds, for third parties that want more than the pings of
            the protocol.
        text_ping_every: See `text_ping`. Default: 20.
        text_pongs: The answers to texts that the third party sends to keep the connection alive, such as
            `{"Ping": "Pong", "pong": ""}`; "" is no answer. The callback does not get these texts.
        open_timeout: Seconds for connecting and subscribing. If the host has several addresses, the next one is tried
            as well after 0.25 s each. Default: 10.
        compression: "deflate" offers permessage-deflate. Default: "off".
        tls_ca: A PEM file of the CAs to trust instead of the system's; an absolute path on the holder.
        proxy: The url of a proxy, a template; or "env" for the one that the environment names. Default: none.
    """

    __slots__ = ()

    KIND = "websocket"

    def __init__(
        self,
        id: str,
        *,
        url: str,
        headers: Mapping[str, str] | None = None,
        subprotocols: Sequence[str] | None = None,
        subscribe: Payload | None = None,
        unsubscribe: Payload | None = None,
        on_message: str | None = None,
        on_connect: str | None = None,
        decode: Literal["off", "json"] | None = None,
        checkpoint_field: str | None = None,
        checkpoint_start: str | float | None = None,
        queue: int | None = None,
        when_full: Literal["wait", "drop_oldest", "disconnect"] | None = None,
        max_size: int | None = None,
        ping_interval: SecondsOrOff | None = None,
        ping_timeout: SecondsOrOff | None = None,
        idle_timeout: SecondsOrOff | None = None,
        max_age: float | None = None,
        text_ping: str | None = None,
        text_ping_every: float | None = None,
        text_pongs: Mapping[str, str] | None = None,
        open_timeout: float | None = None,
        compression: Literal["off", "deflate"] | None = None,
        tls_ca: str | None = None,
        proxy: str | None = None,
        **common: Unpack[CommonFields],
    ) -> None:
        self._describe(locals())
