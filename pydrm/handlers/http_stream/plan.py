"""
`StreamPlan`: the validated and rendered fields of an http_stream resource, and their table. Pure.

A plan is built once when a resource is added, to validate it, and again for each connection.
"""

import attrs

from pydrm.errors import Temporary
from pydrm.handlers.fields.address_guard import ADDRESS_GUARD, AddressGuard
from pydrm.handlers.fields.checkpoint import PositionPath, in_url_with_checkpoint, position_of
from pydrm.handlers.fields.reader import (
    FieldReader,
    InvalidField,
    anything,
    callback_name,
    checked_url,
    choice,
    headers,
    seconds,
    seconds_or_off,
    url,
    whole_number,
)
from pydrm.handlers.fields.route import ROUTE_FIELDS, Route
from pydrm.handlers.fields.table import FieldTable, strict
from pydrm.handlers.http.connect_hook import Connect
from pydrm.handlers.http.hook_values import checked_headers, checked_max_age
from pydrm.handlers.http.redirects import Request
from pydrm.handlers.http.request_template import body, request_of
from pydrm.text.plain_values import plain

MAY_HOLD_SECRETS = ("url", "headers", "body", "proxy")

SSE_TYPE = "text/event-stream"
_ACCEPT = {"sse": SSE_TYPE, "ndjson": "application/x-ndjson, */*;q=0.5"}


@attrs.frozen
class StreamPlan:
    """
    The configuration of one connection.

    Attributes:
        request: The request as defined, without the headers that `with_stream_headers` adds.
        last_id: The last event ID to resume after, or "".
        position: The path to the checkpoint in the decoded data. If None, the checkpoint is the event ID.
        max_age_s: The age at which the connection is replaced, if a hook has set one.
    """

    request: Request
    route: Route
    last_id: str
    format: str
    decode: str
    position: PositionPath | None
    on_message: str
    on_connect: str
    open_timeout_s: float
    idle_timeout_s: float | None
    queue: int
    when_full: str
    max_size: int
    max_age_s: float | None = None

    @classmethod
    def of(cls, read: FieldReader) -> StreamPlan:
        """Read all fields. *read* must have the template value "checkpoint". Raises InvalidResource."""
        values = FIELDS.read(read, [name for name in FIELDS.rows if name not in ROUTE_FIELDS])
        del values["checkpoint_start"]
        request = request_of(read, *[values.pop(name) for name in ("method", "url", "headers", "body")])
        values["format"], values["decode"] = decoding_of(read)
        if values["position"] is not None and values["decode"] != "json":
            raise read.wrong("checkpoint_field", 'requires decode = "json"')
        has_ids = values["format"] == "sse" and values["position"] is None
        route = Route.read(read).guarded(AddressGuard.of(read.resource))
        return cls(request, route, read.values["checkpoint"] if has_ids else "", **values)

    def changed_by(self, connect: Connect) -> StreamPlan:
        """Return the plan with the values that a hook has set. Raises Temporary if one is invalid."""
        try:
            parts = checked_url(connect.url if isinstance(connect.url, str) else "", ("http", "https"), shown="")
        except InvalidField:
            parts = None
        if parts is None or "@" in parts.netloc:
            raise Temporary("on_connect set an invalid URL: expected http:// or https://, a host, and no login")
        if connect.subscribe:
            raise Temporary("on_connect set subscribe, but an HTTP stream cannot send messages")
        lines = checked_headers(connect.headers, "on_connect")
        request = attrs.evolve(self.request, url=plain(connect.url), headers=lines)
        return attrs.evolve(self, request=request, max_age_s=checked_max_age(connect.max_age))

    def with_stream_headers(self) -> Request:
        """Return the request to send. Its own headers take precedence, except for Last-Event-ID."""
        # Many proxies buffer a response in order to compress it.
        lines = {"Accept": _ACCEPT[self.format], "Accept-Encoding": "identity", "Cache-Control": "no-cache"}
        lines |= self.request.headers
        if self.last_id:
            lines["Last-Event-ID"] = self.last_id
        return attrs.evolve(self.request, headers=dict({name.lower(): (name, lines[name]) for name in lines}.values()))


FIELDS = FieldTable(
    url=strict(url("http", "https", encode=in_url_with_checkpoint)),
    format=strict(choice("sse", "ndjson")),
    method=strict(choice("GET", "POST")),
    headers=strict(headers),
    body=strict(body),
    on_message=strict(callback_name()),
    on_connect=strict(callback_name()),
    decode=strict(choice("text", "json")),
    checkpoint_field=strict(position_of, "position"),
    # Validated by `checkpoint_text`.
    checkpoint_start=strict(anything),
    open_timeout=strict(seconds(30.0, 3600.0), "open_timeout_s"),
    idle_timeout=strict(seconds_or_off(300.0), "idle_timeout_s"),
    queue=strict(whole_number(16, 1, 1_000_000)),
    when_full=strict(choice("wait", "drop_oldest", "disconnect")),
    max_size=strict(whole_number(1024 * 1024, 1, 256 * 1024 * 1024)),
    address_guard=ADDRESS_GUARD,
    **{name: strict(read) for name, read in ROUTE_FIELDS.items()},
)


def decoding_of(read: FieldReader) -> tuple[str, str]:
    """Return the fields `format` and `decode`. The default of the second depends on the first."""
    values = FIELDS.read(read, ["format", "decode"])
    is_json = read.resource.get("decode") is None and values["format"] == "ndjson"
    return values["format"], "json" if is_json else values["decode"]
