"""
`Response`: the message that the callbacks of an http_poll resource get.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pydrm.agent.handles.message import Message


@attrs.frozen
class Response(Message):
    """
    Attributes:
        data: The body, decoded as the field `decode` says; None with status 304.
        status: 200 to 299, or 304.
        headers: By name, in any case. Read-only.
        changed: Whether the content differs from that of the last poll, also if another node did that.
        url: The requested url; for a further page, that of the page.
    """

    status: int
    headers: Mapping[str, str]
    changed: bool
    url: str
