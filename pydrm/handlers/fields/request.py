"""
The fields `method`, `url`, `headers` and `body`, which polls and streams have in common. Pure.
"""

from __future__ import annotations

import json
from urllib.parse import SplitResult

from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.reader import FieldReader, Values
from pydrm.handlers.fields.template import render, render_json
from pydrm.handlers.http.redirects import Request


def body(value: Json, values: Values) -> bytes | None:
    """Render and encode a request body: a string as UTF-8, any other value as JSON."""
    if value is None:
        return None
    if isinstance(value, str):
        return render(value, values).encode()
    return json.dumps(render_json(value, values), ensure_ascii=False, separators=(",", ":")).encode()


def request_of(
    read: FieldReader, method: str, url: tuple[str, SplitResult], headers: dict[str, str], content: bytes | None
) -> Request:
    """Combine the fields that *read* has returned. Raises InvalidResource if they don't form a valid request."""
    address, parts = url
    if parts.username is not None or parts.password is not None:
        raise read.wrong("url", "must not contain a username or password; use an Authorization header")
    if content is not None and method != "POST":
        raise read.wrong("body", f"cannot be sent with {method}; it requires the method POST")
    if content is not None and not isinstance(read.resource["body"], str):
        headers = {"Content-Type": "application/json"} | headers
    return Request(method, address, headers, content)
