"""
The address of a Redis server, and the errors that it can cause. Resources with equal addresses share a connection.

All errors are Temporary, so the agent retries. This module is separate from `link` so that it can be imported without
the redis package.
"""

import contextlib
from functools import cache, lru_cache
from importlib.util import find_spec

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import FailedAttempt, Origin
from pydrm.core.state.records.resource import Resource
from pydrm.errors import InvalidResource, Temporary
from pydrm.handlers.fields.reader import FieldReader, template
from pydrm.handlers.fields.route import DIRECT, TLS_FIELDS, Route, tls_files
from pydrm.handlers.fields.secrets import references
from pydrm.handlers.fields.table import Field, FieldTable, strict
from pydrm.handlers.fields.template import TemplateError
from pydrm.handlers.redis.url import redis_url
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

MAY_HOLD_SECRETS = ("url", "username", "password")

# Rows for the field tables of both Redis kinds.
ADDRESS_FIELDS: dict[str, Field] = {
    "url": strict(redis_url),
    "username": strict(template("")),
    "password": strict(template("")),
    **TLS_FIELDS,
}
_ADDRESS = FieldTable(**ADDRESS_FIELDS)


@attrs.frozen
class Sentinels:
    """The hosts and ports of the Sentinels that monitor the primary named *service*, and their credentials."""

    servers: tuple[tuple[str, int], ...]
    service: str
    username: str = attrs.field(repr=False)
    password: str = attrs.field(repr=False)


@attrs.frozen
class RedisAddress:
    """
    A Redis server and its credentials. `str(address)` omits the credentials and is safe to log.

    Attributes:
        host, port: With `sentinels`, the service name and 0 until the primary has been found.
        route: The TLS files.
        connect_timeout_s, reply_timeout_s: The timeouts that the URL sets, or 0.
        warning: Describes the parts of the URL that are ignored, or is "".
    """

    host: str
    port: int
    secure: bool
    database: int
    username: str = attrs.field(repr=False)
    password: str = attrs.field(repr=False)
    route: Route = DIRECT
    sentinels: Sentinels | None = None
    client_name: str = ""
    connect_timeout_s: float = 0.0
    reply_timeout_s: float = 0.0
    warning: str = attrs.field(default="", eq=False)

    @classmethod
    def of(cls, read: FieldReader) -> RedisAddress:
        """Read `ADDRESS_FIELDS`. The other fields take precedence over the URL. Raises InvalidResource."""
        values = _ADDRESS.read(read)
        url, options = values["url"], values["url"].options
        host, port = (url.service, 0) if url.service else url.servers[0]
        username, password = (
            options.get(name, "") if read.resource.get(name) is None else values[name]
            for name in ("username", "password")
        )
        cert = options.get("ssl_certfile", "")
        route = Route(None, options.get("ssl_ca_certs", ""), cert, options.get("ssl_keyfile", cert))
        login = (options.get("sentinel_username", ""), options.get("sentinel_password", ""))
        return cls(
            host=host,
            port=port,
            secure=url.secure,
            database=int(options["db"]),
            username=username,
            password=password,
            route=attrs.evolve(route, guard=None, **tls_files(read.resource)),
            sentinels=Sentinels(url.servers, url.service, *login) if url.service else None,
            client_name=options.get("client_name", ""),
            connect_timeout_s=float(options.get("socket_connect_timeout", 0)),
            reply_timeout_s=float(options.get("socket_timeout", 0)),
            warning=url.warning,
        )

    def __str__(self) -> str:
        return f"Redis at {self.host}:{self.port}" if self.port else f"the Redis primary {self.host!r}"


def check_url(resource: Resource) -> None:
    """Raise InvalidResource if the URL has a mistake. A stored resource, or a URL with secrets, only gets a warning."""
    read = FieldReader.of(resource)
    if not references([resource.get("url")]) and (mistake := read.field("url", redis_url).mistake):
        raise read.wrong("url", mistake)


def url_warnings(resource: Resource) -> list[str]:
    """Return the warning about the URL of *resource*, if any. For a URL with secrets, see `warn_about_secret_url`."""
    with contextlib.suppress(InvalidResource, TemplateError):
        if not references([resource.get("url")]):
            return list(filter(None, [FieldReader.of(resource).field("url", redis_url).warning]))
    return []


def warn_about_secret_url(address: RedisAddress, context: HoldContext) -> str:
    """Log and return the warning about a URL that only its holder can read, or return ""."""
    if not address.warning or not references([context.resource.get("url")]):
        return ""
    _warn_once(context.resource.id, address.warning)
    return address.warning


@lru_cache(maxsize=1024)
def _warn_once(id: str, warning: str) -> None:
    logger.warning("%s", warning, extra=event("resource.remark", resource=id))


# How many Redis Cluster nodes are tried, following redirects, before the attempt fails.
NODES_MAX = 5

MISSING = "requires the redis package: pip install 'pydrm[redis]'"


class ConnectionLost(Temporary):
    """The connection to the server failed or was lost."""

    def __init__(self, message: str, attempt: FailedAttempt | None = None) -> None:
        super().__init__(message)
        (attempt or FailedAttempt(message, brief="the connection was lost")).attach(self)


class CommandRefused(Temporary):
    """The server replied with an error."""

    def __init__(self, message: str, rejected: str = "a command", *, denied: bool = False) -> None:
        super().__init__(message)
        brief = f"the server rejected {rejected}"
        FailedAttempt(message, reached=True, denied=denied, arose=Origin.THIRD_PARTY, brief=brief).attach(self)


class Moved(CommandRefused):
    """
    The key is on another node of the Redis cluster.

    Attributes:
        host, port: The address of that node; *host* is "" if it is the same host.
    """

    def __init__(self, host: str, port: int) -> None:
        super().__init__(f"the key is on another Redis Cluster node, {host or 'the same host'}:{port}")
        self.host = host
        self.port = port

    def target(self, requested: RedisAddress) -> RedisAddress:
        """Return the address of the other node, given that of the node which has replied."""
        return attrs.evolve(requested, host=self.host or requested.host, port=self.port, sentinels=None)


# Cached because the search of the file system costs more than the rest of validating a resource.
@cache
def is_installed() -> bool:
    return find_spec("redis") is not None
