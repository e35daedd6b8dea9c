"""
RPC messages to the holder of a resource: the request `Order` and the response `OrderAnswer`.

Both are encoded as arrays. Older versions ignore unknown elements.
"""

from __future__ import annotations

from typing import Literal

import msgspec

TIMEOUT_S_MAX = 600.0

Outcome = Literal["delivered", "not-held", "not-open", "no-send", "no-reconnect", "refused", "unknown"]


class Order(msgspec.Struct, frozen=True, array_like=True):
    """
    A request to send data, to reconnect, to retry or to refresh.

    Attributes:
        token: The holder's fencing token, or 0 unless this is a send request. Version 0.1.0 treats unknown requests as
            sends, and never holds anything with token 0.
        content: The data, or the reason for reconnecting. Text is encoded as UTF-8.
        reconnects: The token of the connection to replace, or 0.
        refreshes: The token of the source or poll to refresh, or 0.
        force: Whether the refresh confirms removals that the mass-deletion guard would withhold.
        retries: The token of the resource whose wait to end, or 0. Unlike `reconnects`, it leaves a connection open.
    """

    resource: str
    token: int
    is_text: bool
    content: bytes
    timeout_s: float
    reconnects: int = 0
    refreshes: int = 0
    force: bool = False
    retries: int = 0

    @property
    def data(self) -> str | bytes:
        return self.content.decode() if self.is_text else self.content


class OrderAnswer(msgspec.Struct, frozen=True, array_like=True):
    outcome: Outcome
    detail: str = ""
    withheld: int = 0


encoded = msgspec.msgpack.Encoder().encode
order_of = msgspec.msgpack.Decoder(Order).decode
answer_of = msgspec.msgpack.Decoder(OrderAnswer).decode
