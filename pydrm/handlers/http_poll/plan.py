"""
`PollPlan`: the fields of an http_poll resource, checked and with their templates filled in. Pure.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping

import attrs

from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.delivery.decoding import DECODES
from pydrm.handlers.fields.reader import (
    FieldReader,
    InvalidField,
    Values,
    callback_name,
    choice,
    headers,
    number,
    url,
    whole_number,
)
from pydrm.handlers.fields.template import is_in_template, render, render_json
from pydrm.handlers.http.retry_after import RETRY_AFTER_S_MAX
from pydrm.text.parsing import duration_s

METHODS = ("GET", "HEAD", "POST")
INTERVAL_LEAST_S = 0.01
INTERVAL_MOST_S = 30 * 86_400.0
TIMEOUT_S = 30.0
BYTES_MAX = 10 * 1024 * 1024
FRESH_MAX_S = 3600.0
PAGES_MAX = 100

MAY_HOLD_SECRETS = ("url", "headers", "body")


@attrs.frozen
class PollPlan:
    """
    Attributes:
        origin: Scheme, host and port of the url, in one string.
        jitter_s: A random time up to this is added to each due time.
        bytes_max: The longest body, unpacked.
        wait_max_s: The longest time for which Retry-After may delay a poll.
        fresh_max_s: The longest time for which max-age and Expires may delay it.
        on_change, on_response, next_request: Names of callbacks, or "".
        pages_max: The most requests in one poll.
        digest: A digest of the fields that say what is requested. A checkpoint is used only by a definition with the
            same digest.
    """

    id: str
    url: str
    origin: str
    method: str
    headers: Mapping[str, str]
    body: bytes | None
    interval_s: float
    jitter_s: float
    timeout_s: float
    bytes_max: int
    wait_max_s: float
    fresh_max_s: float
    decode: str
    on_change: str
    on_response: str
    next_request: str
    pages_max: int
    digest: str

    @classmethod
    def of(cls, read: FieldReader, callbacks: Callbacks | None = None) -> PollPlan:
        """
        Read all fields.

        Args:
            callbacks: The registered callbacks, if the names of callbacks are to be checked.

        Raises:
            InvalidResource: A field cannot be used; it is named.
        """
        address, parts = read.field("url", url("http", "https"))
        if parts.username is not None or parts.password is not None:
            raise read.wrong("url", "must not have a user or password in it; send an Authorization header")
        method = read.field("method", choice(*METHODS))
        interval_s = read.field("interval", number(None, INTERVAL_LEAST_S, INTERVAL_MOST_S, unit="seconds"))
        sent = read.field("headers", headers)
        body = read.field("body", _body)
        if body is not None and method != "POST":
            raise read.wrong("body", f"cannot be sent with {method}; it needs the method POST")
        if body is not None and not isinstance(read.resource["body"], str):
            sent = {"Content-Type": "application/json"} | sent
        wait_max_s = read.field("max_wait", number(RETRY_AFTER_S_MAX, 0, INTERVAL_MOST_S, unit="seconds"))
        fresh_otherwise_s = wait_max_s if read.resource.get("max_wait") is not None else FRESH_MAX_S
        return cls(
            id=read.resource.id,
            url=address,
            origin=f"{parts.scheme}://{parts.hostname}:{parts.port or (443 if parts.scheme == 'https' else 80)}",
            method=method,
            headers=sent,
            body=body,
            interval_s=interval_s,
            jitter_s=read.field("jitter", number(0.0, 0, interval_s, unit="seconds")),
            timeout_s=read.field("timeout", number(TIMEOUT_S, 0.01, 3600, unit="seconds")),
            bytes_max=read.field("max_bytes", whole_number(BYTES_MAX, 0, 2**31)),
            wait_max_s=wait_max_s,
            fresh_max_s=fresh_max_s(read.resource, fresh_otherwise_s)[0],
            decode=read.field("decode", choice(*DECODES)),
            on_change=read.field("on_change", callback_name(callbacks)),
            on_response=read.field("on_response", callback_name(callbacks)),
            next_request=read.field("next_request", callback_name(callbacks)),
            pages_max=read.field("max_pages", whole_number(PAGES_MAX, 1, 100_000)),
            digest=_digest(read.resource),
        )


def fresh_max_s(resource: Resource, otherwise_s: float = FRESH_MAX_S) -> tuple[float, str]:
    """
    Return the field `max_fresh`, or else *otherwise_s*; and a sentence if the field is there and cannot be used.

    The first version had no such field, so a program may have a value of its own under this name.
    """
    value = resource.get("max_fresh")
    if value is None or is_in_template(resource, "max_fresh"):
        return otherwise_s, ""
    seconds = duration_s(value) if isinstance(value, str) else None
    try:
        return number(None, 0, INTERVAL_MOST_S, unit="seconds")(value if seconds is None else seconds, {}), ""
    except InvalidField as error:
        return otherwise_s, f"'max_fresh' is not used: it {error}"


def _body(value: Json, values: Values) -> bytes | None:
    """Accept anything, fill in its templates, and encode it: a string as it is, other values as JSON."""
    if value is None:
        return None
    if isinstance(value, str):
        return render(value, values).encode()
    return json.dumps(render_json(value, values), ensure_ascii=False, separators=(",", ":")).encode()


def _digest(resource: Resource) -> str:
    # Of the templates, not of their values: a token differs with each holder, and a secret may be renewed.
    asked = [resource.get(name) for name in ("url", "method", "body", "next_request")]
    return hashlib.sha256(json.dumps(asked, sort_keys=True).encode()).hexdigest()[:16]
