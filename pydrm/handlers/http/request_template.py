"""
The fields `method`, `url`, `headers` and `body`, which polls and streams have in common. Pure.
"""

from collections.abc import Mapping
from urllib.parse import SplitResult

from pydrm.core.state.records.resource import Json
from pydrm.handlers.fields.checkpoint import in_url_with_checkpoint
from pydrm.handlers.fields.places import render_text, render_url
from pydrm.handlers.fields.reader import FieldReader, Values
from pydrm.handlers.fields.template import render_json
from pydrm.handlers.http.redirects import Request


def body(value: Json, values: Values) -> bytes | None:
    """Render and encode a request body: a string as UTF-8, any other value as JSON."""
    if value is None:
        return None
    return (render_text(value, values) if isinstance(value, str) else render_json(value, values)).encode()


def _form(value: Json, values: Values) -> bytes:
    return render_url(str(value), values, in_url_with_checkpoint, is_form=True).encode()


def is_form(headers: Mapping[str, str]) -> bool:
    """Return whether *headers* label the body as a form."""
    types = (value.lower() for name, value in headers.items() if name.lower() == "content-type")
    return any(type.startswith("application/x-www-form-urlencoded") for type in types)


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
    elif content is not None and is_form(headers):
        content = read.field("body", _form)
    return Request(method, address, headers, content)
