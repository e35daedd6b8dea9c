"""
`Config`: every setting of a node, with its default, checked field by field.

A value comes from the first of four places that has one: arguments, `PYDRM_*` in the environment, the TOML file, the
default. `pydrm.config.values` reads the first three. An error names the setting that cannot work. Nothing here opens a
socket or touches the data directory: an address that is in use is found when the node starts.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, Literal

import attrs

from pydrm.config.readers import READERS
from pydrm.config.values import RawSettings
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.state.records.resource import Resource
from pydrm.errors import ConfigurationError, InvalidResource
from pydrm.system.address import checked_address, is_loopback, is_wildcard
from pydrm.system.log import event, get_logger
from pydrm.text.parsing import unquoted

logger = get_logger("pydrm.config")

# A constant, because the signature of `ResourceManager` shows it.
CLOSE_TIMEOUT_DEFAULT = 2.0

# "Choosing lease_ttl" in docs/configuration.md has the reason.
LEASE_TTL_DEFAULT = 1.5


@attrs.frozen
class Config:
    """
    The settings of one node, checked; made by `load`.

    A setting has the same name here, in the TOML file and as an argument of `ResourceManager`. Times are in seconds.
    Paths are relative to the working directory.

    Attributes:
        cluster, node: The names of the cluster and of this node: up to 64 letters, digits, ".", "_" and "-". The name
            identifies the node; its address may change.
        bind: The host:port on which this node listens for peers. Required with `peers`, except for a worker.
        advertise: The host:port at which peers reach this node. Default: `bind`; if that is 0.0.0.0 or [::], this
            node's address in `peers`.
        role: "voter", or "worker" for a node that follows the voters in `peers` without a vote. Both hold resources.
        admin: The host:port of the admin API; None: this node has none.
        admin_token_file: A file with the tokens, one a line, of which a client of the admin API must show one. None:
            there are none.
        admin_tls: Whether the admin API has TLS, with the three files below. Then a certificate of the same CA will do
            instead of a token.
        data_dir: The directory of this node's log and identity; never share or copy it. Required for a voter with
            peers. None keeps a cluster of one, or a worker, in memory.
        tls_cert, tls_key, tls_ca: PEM files, as `pydrm certs` makes them: all three or none. Required beyond loopback.
        insecure: Allows a node to do without TLS beyond loopback, in a network that no stranger can reach.
        lease_ttl: How long a node's lease lasts. A killed node's resources get a new holder about that much later. It
            counts when the cluster is formed; after that, `drm.settings` changes it for all nodes.
        even_after: How long no node must have joined before the nodes that did get their share of the resources; 0: at
            once. So a deploy moves each resource as seldom as can be. The leader's value counts.
        labels: What resources may require of this node, such as {"region": "eu"}. Resources that are to be apart are
            held in different zones, if the nodes have the label "zone".
        capacity: This node's share of the load in proportion to other nodes: with 2.0 it gets twice as much.
        drain_timeout: How long a stopping node may take to hand over its resources. It stops earlier if no other node
            can take them.
        close_timeout: How long a handler may take to close a resource before its connections are cut.
        stall_timeout: How long the app's event loop may be blocked before the node gives up its lease.
        on_unfenced: What happens to a handler that goes on after the lease is over and cannot be cut. "exit" ends the
            process, with code 70. "token" lets the handler go on: then the third party must refuse old fencing tokens,
            or the resource is held twice.
        give_up_after: How many failures of a handler in a row make another node try; 0: this node tries for ever. A
            resource's field of the same name overrides it.
        quarantine: How long a resource that no node could open is left alone before a node tries again.
        checkpoint_interval: How often checkpoints of one resource are saved: at most once in this time.
        readable_variables: Definitions may refer to environment variables whose names begin with one of these; None: to
            any.
        readable_directories: Definitions may refer to files in these directories, which are absolute; None: to any.
        websocket_transport: The library for websockets: "websockets", or "picows", which needs the extra "fast".
        peers: The host:port of each voter by name. The list that is given may leave this node out. Empty: a cluster of
            one.
        resources: Added once the node has joined, unless the cluster has a resource with that id.
        sources: Resources that bring further resources; added like `resources`. Their kinds begin with "source.", which
            may be left out in the file and in arguments.
        budgets: The limits of groups; set once the node has joined, for groups that have no limit. Given by group, with
            the arguments of `drm.budgets.set`.
    """

    cluster: str
    node: str
    bind: str
    advertise: str
    role: Literal["voter", "worker"] = "voter"
    admin: str | None = None
    data_dir: Path | None = None
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    insecure: bool = False
    lease_ttl: float = LEASE_TTL_DEFAULT
    drain_timeout: float = 20.0
    close_timeout: float = attrs.field(default=CLOSE_TIMEOUT_DEFAULT, kw_only=True)
    admin_token_file: Path | None = attrs.field(default=None, kw_only=True)
    admin_tls: bool = attrs.field(default=False, kw_only=True)
    stall_timeout: float = 5.0
    on_unfenced: Literal["exit", "token"] = "exit"
    give_up_after: int = 10
    quarantine: float = 60.0
    checkpoint_interval: float = 1.0
    readable_variables: tuple[str, ...] | None = None
    readable_directories: tuple[Path, ...] | None = None
    websocket_transport: Literal["websockets", "picows"] = "websockets"
    peers: Mapping[str, str] = MappingProxyType({})
    resources: tuple[Resource, ...] = ()
    sources: tuple[Resource, ...] = ()
    budgets: tuple[SetBudget, ...] = ()
    even_after: float = attrs.field(default=60.0, kw_only=True)
    labels: Mapping[str, str] = attrs.field(default=MappingProxyType({}), kw_only=True)
    capacity: float = attrs.field(default=1.0, kw_only=True)
    # Not a setting, but the names of those that have no default.
    _given: frozenset[str] = attrs.field(default=frozenset(), alias="given", kw_only=True, eq=False, repr=False)

    def is_given(self, name: str) -> bool:
        """Return whether the setting *name* was given, and is not the default."""
        return name in self._given

    @classmethod
    def load(cls, path: Path | str | None = None, environ: Mapping[str, str] | None = None, **arguments: Any) -> Config:
        """
        Read the settings of a node from *arguments*, *environ* and the TOML file at *path*, and check them.

        An argument that is None counts as not given.

        Args:
            path: None: the file that PYDRM_CONFIG names in *environ*, if it is there.
            environ: Usually `os.environ`; None: the environment is not read.

        Raises:
            ConfigurationError: A setting is missing or cannot be used; `.field` names it.
            InvalidResource: The same for one of `resources` or `sources`.
        """
        given = {name: value for name, value in arguments.items() if value is not None}
        environ = environ or {}
        path = path if path is not None else unquoted(environ.get("PYDRM_CONFIG", "")) or None
        config = _checked(RawSettings.read(_NAMES, given, environ, Path(path) if path is not None else None))
        _warn_of_open_admin(config)
        _warn_of_missing_peers(config, environ)
        return config


@attrs.frozen
class Applicable:
    """
    The part of a TOML file that is for the cluster, and not for one node.

    Attributes:
        cluster: The cluster's name; None if the file leaves it to the environment.
        resources: Those in `resources`, and then those in `sources`.
    """

    cluster: str | None
    resources: tuple[Resource, ...]
    budgets: tuple[SetBudget, ...]

    @classmethod
    def load(cls, path: Path | str) -> Applicable:
        """
        Read the file at *path*. The settings of its node are not checked: some may come from the environment.

        Raises:
            ConfigurationError: The file cannot be read, or one of its resources, sources or budgets cannot be used.
        """
        raw = RawSettings.read(_NAMES, {}, {}, Path(path))
        read = {name: READERS[name](raw, name) if name in raw else () for name in ("resources", "sources", "budgets")}
        resources = (*read["resources"], *read["sources"])
        _refuse_repeated_ids(resources)
        return cls(raw.name("cluster") if "cluster" in raw else None, resources, read["budgets"])


_TLS = ("tls_cert", "tls_key", "tls_ca")
_NAMES = tuple(field.name for field in attrs.fields(Config) if not field.name.startswith("_"))


def _checked(raw: RawSettings) -> Config:
    cluster, node = raw.name("cluster"), raw.name("node")
    # `Config` has the defaults of all that is not given.
    settings = {name: read(raw, name) for name, read in READERS.items() if name in raw}
    listed: dict[str, str] = settings.pop("peers", {})
    is_worker = settings.get("role") == "worker"
    alone = not listed.keys() - {node}
    if is_worker:
        _check_worker(node, listed)
    elif not alone and "data_dir" not in settings:
        raise ConfigurationError("is required with peers: a voter must remember how it voted", field="data_dir")
    # No node connects to a worker, or to a cluster of one, so any free port will do.
    unvisited = alone or is_worker
    bind = _bind(raw, unvisited)
    advertise = _advertise(raw, bind, listed.get(node), unvisited)
    peers = listed | {node: advertise} if listed and not is_worker else listed
    _refuse_shared_addresses(peers)
    if settings.get("admin") == bind and not bind.endswith(":0"):
        raise ConfigurationError("must differ from bind", field="admin")
    # Whether TLS is required is decided at the start, when the host names are resolved.
    _check_tls(settings)
    _refuse_repeated_ids((*settings.get("resources", ()), *settings.get("sources", ())))
    return Config(
        cluster=cluster,
        node=node,
        bind=bind,
        advertise=advertise,
        peers=MappingProxyType(peers),
        given=frozenset(raw),
        **settings,
    )


def _bind(raw: RawSettings, unvisited: bool) -> str:
    if "bind" not in raw and unvisited:
        return "127.0.0.1:0"
    if "bind" not in raw:
        raise ConfigurationError("is required with peers", field="bind")
    return checked_address(raw["bind"], "bind", port_0=unvisited, wildcard=True)


def _advertise(raw: RawSettings, bind: str, listed: str | None, unvisited: bool) -> str:
    if "advertise" in raw:
        return checked_address(raw["advertise"], "advertise")
    if unvisited or not is_wildcard(bind):
        return bind
    if listed is None:
        raise ConfigurationError(f"is required: peers cannot connect to {bind}", field="advertise")
    return listed


def _refuse_shared_addresses(peers: Mapping[str, str]) -> None:
    owners: dict[str, str] = {}
    for name, address in peers.items():
        other = owners.setdefault(address, name)
        if other != name:
            raise ConfigurationError(f"{address} is already the address of {other!r}", field=f"peers.{name}")


def _check_worker(node: str, listed: Mapping[str, str]) -> None:
    if node in listed:
        raise ConfigurationError("is a worker, which is not listed among the voters in peers", field="node")
    if not listed:
        raise ConfigurationError("is required: a worker follows the voters that it lists", field="peers")


def _check_tls(settings: Mapping[str, Any]) -> None:
    """Refuse some of the three files without the others, and all of them with `insecure`."""
    missing = [field for field in _TLS if field not in settings]
    if not missing and settings.get("insecure"):
        raise ConfigurationError("contradicts tls_cert, tls_key and tls_ca: leave it out", field="insecure")
    if missing and settings.get("admin_tls"):
        raise ConfigurationError(f"needs {', '.join(_TLS)}", field="admin_tls")
    if missing and len(missing) < len(_TLS):
        raise ConfigurationError(f"is missing: {', '.join(_TLS)} belong together", field=missing[0])


def _refuse_repeated_ids(resources: Iterable[Resource]) -> None:
    seen: set[str] = set()
    for resource in resources:
        if resource.id in seen:
            raise InvalidResource("is listed twice", resource=resource.id, field="id")
        seen.add(resource.id)


def _warn_of_open_admin(config: Config) -> None:
    is_restricted = config.admin_token_file is not None or config.admin_tls
    if config.admin is not None and not is_restricted and not is_loopback(config.admin):
        logger.warning(
            "the admin API has no password: everyone who reaches %s can add and remove resources; admin_token_file or "
            "admin_tls restricts it",
            config.admin,
            extra=event("admin.open_to_all", node=config.node),
        )


def _warn_of_missing_peers(config: Config, environ: Mapping[str, str]) -> None:
    """Warn if a cluster of one looks like a replica whose list of peers got lost."""
    if config.peers:
        return
    if "PYDRM_PEERS" in environ:
        cause = "PYDRM_PEERS is empty"
    elif config.is_given("bind"):
        cause = "bind is set without peers"
    else:
        return
    logger.warning(
        "%s, so %s is a cluster of one: if other replicas run like this, EACH of them holds every resource. List all "
        "voters in peers; for a cluster of one, remove PYDRM_PEERS and bind",
        cause,
        config.node,
        extra=event("config.no_peers", node=config.node),
    )
