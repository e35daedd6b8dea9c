"""
Resources of every kind with every field, and their exact stored definitions.

If a definition changed in an upgrade, every node that adds its resources again would close and reopen all of them.
"""

import json
from typing import Any

from pydrm import Hold, InvalidResource, Resource, ResourceManager
from tests.scenarios.compatibility.constants import definition_of
from tests.scenarios.compatibility.python_names import Facts

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"

# What the references in `RESOURCES` need.
READABLE: dict[str, Any] = {
    "readable_variables": ["API_KEY", "HOOK_SECRET", "PLACE", "REDIS_*", "STREAM_*"],
    "readable_directories": ["/run/secrets"],
}

_POLL = {"kind": "http_poll", "url": "https://api.example.com", "interval": 5}
_WEBSOCKET = {"kind": "websocket", "url": "wss://stream.example.com"}

RESOURCES: list[dict[str, Any]] = [
    {"id": "ws", "kind": "websocket", "url": "wss://stream.example.com/trades"},
    {"id": "ws 30", "kind": "websocket", "url": "wss://stream.example.com", "ping_interval": 30, "queue": 10},
    {"id": "ws 30.0", "kind": "websocket", "url": "wss://stream.example.com", "ping_interval": 30.0, "queue": 10},
    {
        "id": "ws all",
        "kind": "websocket",
        "weight": 3,
        "overlap": True,
        "priority": -5,
        "give_up_after": 4,
        "budget": "exchange",
        "url": "wss://{env:STREAM_HOST}/v1?key={file:/run/secrets/key}&id={id}&token={token}&after={checkpoint}",
        "headers": {"X-Token": "{token}", "Authorization": "Bearer {env:STREAM_KEY}"},
        "subprotocols": ["v2.stream", "v1.stream"],
        "subscribe": [{"op": "subscribe", "channels": ["{channel}", "ticker"]}, "hello"],
        "unsubscribe": {"op": "unsubscribe"},
        "on_message": "app",
        "decode": "json",
        "checkpoint_field": ["data", 0, "id"],
        "checkpoint_start": 17,
        "queue": 1000,
        "when_full": "drop_oldest",
        "max_size": 65536,
        "ping_interval": 5.5,
        "ping_timeout": "off",
        "idle_timeout": 60,
        "open_timeout": 7,
        "compression": "deflate",
        "tls_ca": "/etc/ssl/exchange.pem",
        "proxy": "http://proxy.example.com:3128",
        "channel": "trädes",
    },
    {
        "id": "ws later",
        "kind": "websocket",
        "url": "wss://stream.example.com",
        "max_age": 3600,
        "text_ping": "ping",
        "text_ping_every": 15,
        "text_pongs": {"Ping": "Pong", "pong": ""},
    },
    {"id": "poll", "kind": "http_poll", "url": "https://api.example.com/orders", "interval": 30},
    {"id": "poll 30.0", "kind": "http_poll", "url": "https://api.example.com/orders", "interval": 30.0},
    {
        "id": "poll all",
        "kind": "http_poll",
        "url": "https://api.example.com/{region}/orders",
        "interval": 0.5,
        "method": "POST",
        "headers": {"Authorization": "Bearer {env:API_KEY}"},
        "body": {"since": "{id}", "limit": 100, "deep": [None, True, 1.5, {"z": 1, "a": 2}]},
        "on_change": "app",
        "on_response": "app",
        "next_request": "app",
        "decode": "json",
        "jitter": 0.1,
        "timeout": 5,
        "max_bytes": 1000000,
        "max_wait": 600,
        "max_pages": 10,
        "region": "eu",
    },
    {
        "id": "poll resumes",
        "kind": "http_poll",
        "url": "https://api.example.com/orders?since={checkpoint}",
        "interval": 5,
        "decode": "json",
        "checkpoint_field": "data.0.created",
        "checkpoint_start": 0,
        "next_page": ["data", -1, "id"],
        "page_parameter": "starting_after",
    },
    {"id": "events", "kind": "http_stream", "url": "https://stream.example.com/events", "on_message": "app"},
    {
        "id": "events all",
        "kind": "http_stream",
        "url": "https://stream.example.com/changes?since={checkpoint}",
        "format": "ndjson",
        "method": "POST",
        "headers": {"Authorization": "Bearer {env:API_KEY}"},
        "body": {"filter": "{id}"},
        "on_message": "app",
        "on_connect": "app",
        "decode": "json",
        "checkpoint_field": "seq",
        "checkpoint_start": "now",
        "open_timeout": 5,
        "idle_timeout": "off",
        "when_full": "drop_oldest",
        "queue": 100,
        "max_size": 65536,
        "tls_ca": "/etc/ssl/feed.pem",
        "tls_cert": "/etc/ssl/client.pem",
        "tls_key": "/etc/ssl/client.key",
        "proxy": "env",
    },
    {"id": "moved", "kind": "http_poll", "url": "https://example.com/feed", "interval": 30, "follow_redirects": True},
    {"id": "pubsub", "kind": "redis_pubsub", "url": "redis://redis.example.com", "channels": "orders"},
    {
        "id": "pubsub all",
        "kind": "redis_pubsub",
        "url": "rediss://redis.example.com:6380/2",
        "username": "{env:REDIS_USER}",
        "password": "{file:/run/secrets/redis}",
        "channels": ["orders", "{id}"],
        "patterns": ["trades.*"],
        "sharded": "shard",
        "on_message": "app",
        "decode": "text",
        "queue": 50,
    },
    {"id": "stream", "kind": "redis_stream", "url": "redis://redis.example.com", "streams": "orders"},
    {
        "id": "stream all",
        "kind": "redis_stream",
        "url": "redis://redis.example.com:6380/2",
        "username": "app",
        "password": "{env:REDIS_PASSWORD}",
        "streams": ["orders", "trades"],
        "start": "1700000000000-0",
        "on_message": "app",
        "decode": "json",
        "count": 20,
    },
    {"id": "hook", "kind": "webhook", "url": "https://hooks.example.com/a", "topics": "orders.*", "secret": SECRET},
    {
        "id": "hook all",
        "kind": "webhook",
        "url": "https://hooks.example.com/b",
        "topics": ["orders.created", "trades.#"],
        "secrets": ["{env:HOOK_SECRET}", SECRET],
        "delivery": "at_most_once",
        "ordered": True,
        "timeout": 10,
        "disable_after": 3600.0,
        "allow": ["10.1.0.0/16"],
        "headers": {"X-Api-Key": "{file:/run/secrets/hook}"},
    },
    {"id": "function", "kind": "function"},
    {"id": "function all", "kind": "function", "weight": 1_000_000, "numbers": [0, -1, 2**63, 1e100, -0.0], "": ""},
    {"id": "hooks", "kind": "hooks", "account": "münchen"},
    {"id": "listed", "kind": "source.http", "url": "https://api.example.com/customers"},
    {
        "id": "listed all",
        "kind": "source.http",
        "url": "https://api.example.com/customers",
        "method": "POST",
        "headers": {"Authorization": "Bearer {env:API_KEY}"},
        "body": {"active": True},
        "list": "result.items",
        "next": "result.next",
        "cursor": "after",
        "max_pages": 5,
        "max_bytes": 1000,
        "timeout": 3,
        "defaults": {"kind": "websocket", "on_message": "app"},
        "poll": 30,
        "max_retry": 20.5,
        "on_missing": "keep",
        "max_shrink": 1,
        "allow_empty": True,
        "allow_secrets": True,
        "budget": "api",
        "priority": 10,
        "give_up_after": 3,
    },
    {
        "id": "listed by proxy",
        "kind": "source.http",
        "url": "https://api.example.com/customers",
        "proxy": "{file:/run/secrets/proxy}",
        "tls_ca": "/etc/ssl/exchange.pem",
    },
    {"id": "file", "kind": "source.file", "path": "/etc/pydrm/customers.toml"},
    {
        "id": "file all",
        "kind": "source.file",
        "path": "/etc/pydrm/customers",
        "format": "yaml",
        "list": "customers",
        "max_bytes": 1000,
        "defaults": {"kind": "websocket"},
        "poll": 0.5,
        "max_retry": 0,
        "on_missing": "remove",
        "max_shrink": 0.25,
        "allow_empty": False,
        "allow_secrets": False,
        "budget": "files",
        "priority": 0,
        "give_up_after": 1,
    },
    {"id": "plugin", "kind": "source.customers", "config": {"table": "customers", "limit": 10}, "poll": 60},
    {
        "id": "plugin all",
        "kind": "source.customers",
        "config": {},
        "defaults": {"kind": "http_poll", "interval": 30},
        "poll": 0,
        "max_retry": 1,
        "on_missing": "keep",
        "max_shrink": 0,
        "allow_empty": True,
        "allow_secrets": True,
        "budget": "customers",
        "priority": 1,
        "give_up_after": 0,
    },
]

# The url says which group a resource is in.
RESOURCES += [
    {"id": f"{kind} {host}", "kind": kind, "url": f"{scheme}://{host}/1", "place": "eu", **required}
    for kind, scheme, required in (
        ("websocket", "wss", {}),
        ("http_poll", "https", {"interval": 5}),
        ("redis_pubsub", "rediss", {"channels": "a"}),
        ("redis_stream", "redis", {"streams": "a"}),
    )
    for host in (
        "API.Example.com:443",
        "api.example.com:8080",
        "[2001:4860::1]:8443",
        "bücher.example.com",
        "{place}.example.com",
        "{env:PLACE}.example.com",
    )
]

RESOURCES += [
    {**required, "id": f"{required['kind']} newer", "tls_cert": "/a.pem", "tls_key": "/a.key"}
    | {"tls_ca": "/ca.pem"}
    | ({} if "redis" in required["kind"] else {"proxy": "env"})
    for required in (
        {
            "kind": "websocket",
            "url": "wss://stream.example.com",
            "close_code": 1000,
            "on_connect": "app",
            "max_age": 60,
        },
        {"kind": "http_poll", "url": "https://api.example.com", "interval": 5, "on_request": "app", "max_fresh": 0},
        {"kind": "redis_pubsub", "url": "rediss://redis.example.com", "channels": "a"},
        {"kind": "redis_stream", "url": "rediss://redis.example.com", "streams": "a"},
        {"kind": "webhook", "url": "https://a.example.com", "topics": "a", "on_request": "app", "url_secrets": True},
    )
]
RESOURCES += [
    {"id": "mtls", "kind": "source.http", "url": "https://api.example.com", "tls_cert": "/a.pem", "tls_key": "/a.key"},
    {
        "id": "sheet",
        "kind": "source.http",
        "url": "https://api.example.com",
        "format": "csv",
        "encoding": "cp1252",
        "follow_redirects": True,
        "keep_checkpoints": 60,
    },
    {"id": "export", "kind": "source.file", "path": "/a.csv", "encoding": "cp1252", "keep_checkpoints": 60},
]

RESOURCES += [
    {**required, "id": f"{required['kind']} {name} 0", name: value}
    for required, name, value in (
        (_POLL, "trust_first_page", True),
        (_POLL, "address_guard", True),
        (_WEBSOCKET, "follow_redirects", True),
        (_WEBSOCKET, "address_guard", True),
        ({"kind": "http_stream", "url": "https://stream.example.com"}, "address_guard", True),
        ({"kind": "webhook", "url": "https://a.example.com", "topics": "a", "secret": SECRET}, "retry_schedule", [10]),
    )
]
RESOURCES += [
    {"id": "newest first", "kind": "source.http", "url": "https://api.example.com", "trust_first_page": True},
    {"id": "accept 0", "kind": "http_poll", "url": "https://example.com", "interval": 5, "accept_statuses": [404]},
    {**_POLL, "id": "accept 204", "decode": "json", "accept_statuses": [204, 404]},
    {
        "id": "poll looks back",
        "kind": "http_poll",
        "url": "https://api.example.com/orders?since={checkpoint}",
        "interval": 5,
        "checkpoint_lookback": 60.0,
        "next_page": "Link",
    },
]

# Each field refuses one of these, unless it may be anything.
_NONSENSE: list[Any] = ["{nothing}", {"no": ["sense"]}, -1, "", [], "\0", [{}], True, 1e300]


def manager_of_all_kinds() -> ResourceManager:
    """Return a manager with everything that `RESOURCES` refer to. Do not start it: it would connect to their URLs."""
    manager = ResourceManager(cluster="orders", node="a", data_dir=":memory:", **READABLE)

    @manager.on_message("app")
    async def app(message: object) -> None: ...

    @manager.handler("function")
    async def function(hold: Hold) -> None: ...

    class Hooks:
        def open(self, hold: Hold) -> None: ...

        def close(self, hold: Hold) -> None: ...

        def validate(self, resource: Resource) -> None: ...

        def group(self, resource: Resource) -> str:
            return f"account {resource['account']}"

    manager.handler("hooks", Hooks())

    @manager.source("customers")
    class Customers:
        def fetch_resources(self) -> None: ...

    return manager


def definition_facts() -> Facts:
    manager = manager_of_all_kinds()
    for flat in RESOURCES:
        shown = json.dumps(flat, ensure_ascii=False)
        yield f"the definition of {shown}", repr(definition_of(manager, Resource.from_dict(flat)))
        for field in flat:
            if _is_read(manager, flat, field):
                yield f"the field {field} of {flat['kind']}", "read"


def _is_read(manager: ResourceManager, flat: dict[str, Any], field: str) -> bool:
    """Return whether an invalid value is rejected with an error that names the field."""
    for nonsense in _NONSENSE:
        try:
            definition_of(manager, Resource.from_dict({**flat, field: nonsense}))
        except InvalidResource as refused:
            if refused.field == field:
                return True
    return False
