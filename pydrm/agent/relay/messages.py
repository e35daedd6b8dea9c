"""
`Order`: a request of one node to the holder of a resource, such as to send data; and `OrderAnswer`.

Both are arrays on the wire. A node of an older version passes over elements that it does not know.
"""

from __future__ import annotations

from typing import Literal

import msgspec

Outcome = Literal["delivered", "not-held", "not-open", "no-send", "no-reconnect", "refused", "unknown"]


class Order(msgspec.Struct, frozen=True, array_like=True):
    """
    An order to send data, or to open another connection.

    Attributes:
        token: The token under which the resource is held; 0 in an order to open another connection. Nodes of version
            0.1.0 take each order for one to send data, and hold nothing under the token 0.
        content: The data, or the reason for another connection; text is encoded as UTF-8.
        reconnects: The token under which the connection is to be replaced; 0: the order is to send data.
    """

    resource: str
    token: int
    is_text: bool
    content: bytes
    timeout_s: float
    reconnects: int = 0

    @property
    def data(self) -> str | bytes:
        return self.content.decode() if self.is_text else self.content


class OrderAnswer(msgspec.Struct, frozen=True, array_like=True):
    outcome: Outcome
    detail: str = ""


encoded = msgspec.msgpack.Encoder().encode
order_of = msgspec.msgpack.Decoder(Order).decode
answer_of = msgspec.msgpack.Decoder(OrderAnswer).decode
