"""
`ResourceManager`: the class that an app uses.

Managers share nothing, so one process can have several, each with handlers of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, overload

import attrs

from pydrm.agent.events.publishing import Publication
from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.hooks import HoldHook, HoldHooks
from pydrm.agent.handles.kind import Kinds
from pydrm.agent.handles.secret_policy import SecretPolicy
from pydrm.agent.relay.relay import Delivered
from pydrm.agent.reports.node_traits import Abilities
from pydrm.config.config import CLOSE_TIMEOUT_DEFAULT, Config
from pydrm.config.values import RawSettings
from pydrm.core.commands.nodes import Cordon, Even, ForgetNode, Uncordon
from pydrm.core.commands.resources import ForceRelease, Move, PauseResources, RemoveResources, ResumeResources
from pydrm.core.decide.placement.stop_plan import goes_on
from pydrm.core.state.records.resource import Json, Resource, flatten
from pydrm.engine import Host, SystemHost
from pydrm.errors import ClusterRefused, ConfigurationError, DrmError, Unavailable
from pydrm.handlers.built_in import BuiltIn
from pydrm.handlers.custom import kind_of
from pydrm.handlers.delivery.callbacks import Callback, Callbacks
from pydrm.handlers.installed import installed_kind, installed_names
from pydrm.manager.api.applied import Applied
from pydrm.manager.api.budgets import Budgets
from pydrm.manager.api.settings import Settings
from pydrm.manager.api.voters import Voters
from pydrm.manager.api.webhooks import Webhooks
from pydrm.manager.definitions import DefinitionBuilder, checked_id, checked_reason
from pydrm.manager.dispatch import RunsElsewhere, Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode, refuse_green_threads
from pydrm.manager.lifecycle.seeding import add_configured
from pydrm.manager.lifecycle.signals import LeavingAtSignal, until_signal
from pydrm.manager.proposer import CallersProposer
from pydrm.manager.views.history import history_of, watch
from pydrm.manager.views.plan import left_at, plan_of
from pydrm.manager.views.rows import AssignmentView, assignment_views, audit_rows, defined_resource, resource_rows
from pydrm.manager.views.status import health_of, status_of
from pydrm.manager.views.why import why_of
from pydrm.monitoring.probes import Probes
from pydrm.results import ClusterStatus, Explanation, HistoryEntry, LeftRow, Plan, ReleaseRow, ResourceRow
from pydrm.sources.registry import Sources
from pydrm.system.incremental_free import free_in_parts

if TYPE_CHECKING:
    from pydrm.admin.local_server import LocalServer
    from pydrm.manager.lifecycle.admin_port import AdminPort
    from pydrm.manager.web.remote_node import RemoteNode
    from pydrm.manager.web.workers import Workers
    from pydrm.monitoring.prometheus import Collector
    from pydrm.monitoring.sample import Reading


# How many assignments `add` reads before the loop has its next turn: about a millisecond's worth.
VIEWS_MAX = 100

# How often `drain` checks its progress.
_DRAIN_POLL_S = 0.05

# How often `watch` polls the web worker that runs the node.
_WATCH_POLL_S = 0.25

C = TypeVar("C", bound=Callback)
H = TypeVar("H", bound=Callable[..., Any])
A = TypeVar("A", bound=HoldHook)
P = TypeVar("P", bound=Callable[[], object])


class ResourceManager:
    """
    A node of a cluster. Each resource of the cluster is held by exactly one of its nodes.

        drm = ResourceManager(cluster="orders", node="a")
        async with drm:
            await drm.add(Resource("btc", kind="websocket", url="wss://example.com/btc"))

    Register handlers, callbacks and sources before `start`. The other methods may be called from any thread, as in
    `asyncio.run(drm.add(...))`: the node goes on with them on the event loop on which `start` ran.

    Methods that are not async answer from this node's state, which may lag behind the cluster. The
    async ones that change something return once a majority of the voters has the change on disk and this node knows it.
    Cancelling such a call does not take the change back: it may still happen. Every `timeout` is in seconds, or a
    timedelta, or None for no limit.

    Args:
        host: Gives the node its clock, random numbers, disk and network; for simulations.

    Each other argument is a setting: `pydrm.config.Config` describes them, with their defaults. A cluster of one needs
    `cluster` and `node`. A voter with peers also needs `bind`, `peers`, `data_dir` and, beyond loopback, TLS files.
    Neither a file nor the environment is read; `load` reads them.

    Raises:
        ConfigurationError: A setting is missing or cannot be used; the error names it.
    """

    _part = ""

    def __init__(
        self,
        *,
        cluster: str,
        node: str,
        bind: str | None = None,
        peers: Mapping[str, str] | None = None,
        data_dir: Any = None,
        advertise: str | None = None,
        role: Literal["voter", "worker"] | None = None,
        tls_cert: Any = None,
        tls_key: Any = None,
        tls_ca: Any = None,
        insecure: bool | None = None,
        lease_ttl: float | None = None,
        drain_timeout: float | None = None,
        close_timeout: float = CLOSE_TIMEOUT_DEFAULT,
        stall_timeout: float | None = None,
        on_unfenced: Literal["exit", "token"] | None = None,
        give_up_after: int | None = None,
        quarantine: float | None = None,
        checkpoint_interval: float | None = None,
        readable_variables: Iterable[str] | None = None,
        readable_directories: Iterable[Any] | None = None,
        websocket_transport: Literal["websockets", "picows"] | None = None,
        resources: Iterable[Resource] = (),
        sources: Iterable[Resource | Mapping[str, Any]] = (),
        budgets: Mapping[str, Mapping[str, float]] | None = None,
        even_after: float | None = None,
        labels: Mapping[str, str] | None = None,
        capacity: float | None = None,
        host: Host | None = None,
    ) -> None:
        # All arguments but *host* are settings.
        settings = dict(locals())
        del settings["self"], settings["host"]
        self._prepare(Config.load(**settings), host or SystemHost())

    @classmethod
    def from_config(cls, config: Config, *, close_timeout: float = CLOSE_TIMEOUT_DEFAULT) -> Self:
        """
        Make a manager with the settings in *config*, which `Config.load` has checked.

        Args:
            close_timeout: Replaces that of *config*, unless it is the default.

        Raises:
            ConfigurationError: *close_timeout* is not above 0.
        """
        if close_timeout != CLOSE_TIMEOUT_DEFAULT:
            checked = RawSettings(close_timeout=close_timeout).seconds_above_0("close_timeout")
            config = attrs.evolve(config, close_timeout=checked)
        self = cls.__new__(cls)
        self._prepare(config, SystemHost())
        return self

    @classmethod
    def load(cls, path: Path | str | None = None, **arguments: Any) -> Self:
        """
        Make a manager with the settings that `pydrm run` reads. Its node has the admin API, too, if `admin` is set.

        Args:
            path: A TOML file; None: the one that PYDRM_CONFIG names, if any.
            arguments: Settings by name. They count before those in `PYDRM_*`, which count before those in the file.

        Raises:
            ConfigurationError: A setting is missing or cannot be used; the error names it.
        """
        self = cls.__new__(cls)
        self._prepare(Config.load(path, os.environ, **arguments), SystemHost())
        if self._config.admin is not None:
            from pydrm.manager.lifecycle.admin_port import AdminPort

            self._admin = AdminPort(self, self._config)
        return self

    def _prepare(self, config: Config, host: Host) -> None:
        self._config = config
        self._host = host
        self._clock = host.clock
        self._callbacks = Callbacks()
        self._hold_hooks = HoldHooks()
        self._kinds = Kinds(find=partial(installed_kind, clock=host.clock, random=host.random))
        self._built_in = BuiltIn(
            self._callbacks,
            clock=host.clock,
            random=host.random,
            websocket_transport=config.websocket_transport,
        )
        self._built_in.register(self._kinds)
        self._builder = DefinitionBuilder(
            self._kinds, lambda: self._node.engine.state if self._node is not None else None
        )
        self._sources = Sources(
            self._kinds,
            self._builder,
            lambda: self._running().engine,
            clock=self._clock,
            random=host.random,
            readable=SecretPolicy(directories=config.readable_directories),
        )
        self._proposer = CallersProposer(self._running, self._clock)
        self.applied = Applied(self._running, self._proposer, self._builder, self._clock)
        self.budgets = Budgets(self._running, self._proposer)
        self.settings = Settings(self._running, self._proposer)
        self.voters = Voters(self._running, self._clock)
        self.webhooks = Webhooks(self._running, self._proposer, self._clock)
        self._node: RunningNode | None = None
        self._admin: AdminPort | None = None
        self._start_failure: DrmError | None = None
        self._process_stops = False
        self._workers: Workers | None = None
        self._other_worker: RemoteNode | None = None
        self._worker_port: LocalServer | None = None

    # --- registering callbacks, hooks, handlers and sources ----------------------------------------------------------

    @overload
    def on_message(self, name: str) -> Callable[[C], C]: ...
    @overload
    def on_message(self, name: C) -> C: ...
    def on_message(self, name: Any) -> Any:
        """
        Register the decorated async function for the messages of resources whose field `on_message` is *name*.

        Register it on each node: the cluster keeps only the name. Without a name, `@drm.on_message`, the function's own
        name counts.

        Raises:
            ConfigurationError: The function is not async, or *name* is taken.
        """

        if callable(name):
            return self.on_message(_own_name(name))(name)

        def register(callback: C) -> C:
            self._callbacks.register(name, callback)
            return callback

        return register

    @overload
    def on_connect(self, name: str) -> Callable[[H], H]: ...
    @overload
    def on_connect(self, name: H) -> H: ...
    def on_connect(self, name: Any) -> Any:
        """
        Register the decorated function for the connections of websockets whose field `on_connect` is *name*.

        It gets a `Connect` before each connection, and may change the url, the headers and the first messages. An async
        function ends before the connection is made. An async generator with one `yield` encloses the connection.

        Register it on each node: the cluster keeps only the name. Without a name, the function's own name counts.

        Raises:
            ConfigurationError: The function is neither, or *name* is taken.
        """
        if callable(name):
            return self.on_connect(_own_name(name))(name)

        def register(hook: H) -> H:
            self._built_in.connect_hooks.register(name, hook)
            return hook

        return register

    @overload
    def on_assigned(self, hook: A) -> A: ...
    @overload
    def on_assigned(self) -> Callable[[A], A]: ...
    def on_assigned(self, hook: Any = None) -> Any:
        """
        Register the decorated async function to be called with the `Hold` of each resource that this node gets.

        It ends before the first connection is made. If it raises, this was a failed try to open the resource.

        Raises:
            ConfigurationError: The function is not async.
        """
        if hook is None:
            return self.on_assigned
        self._hold_hooks.on_assigned(hook)
        return hook

    @overload
    def on_released(self, hook: A) -> A: ...
    @overload
    def on_released(self) -> Callable[[A], A]: ...
    def on_released(self, hook: Any = None) -> Any:
        """
        Register the decorated async function to be called with the `Hold` of each resource that this node gives up.

        It is called after the last connection is closed. While `hold.valid`, the next holder waits for it, for
        `close_timeout` at most, and gets the checkpoint that it notes. If `hold.valid` is false, the lease was over
        before, and another node may hold the resource already. After a crash it is not called.

        Raises:
            ConfigurationError: The function is not async.
        """
        if hook is None:
            return self.on_released
        self._hold_hooks.on_released(hook)
        return hook

    @overload
    def handler(self, kind: H) -> H: ...
    @overload
    def handler(self, kind: str, *, guarded: bool = False) -> Callable[[H], H]: ...
    @overload
    def handler(self, kind: str, handler: object, *, guarded: bool = False) -> object: ...
    def handler(self, kind: Any, handler: object = None, *, guarded: bool = False) -> object:
        """
        Register the handler that holds resources of *kind*: an async function, or a class or object with hooks.

        Use it as a decorator, `@drm.handler("mqtt")`, or pass *handler*. Without a name, the function's own counts.
        `pydrm.handlers.custom` describes handlers.

        Args:
            guarded: Say that the handler acts on third parties through sockets alone that it gives to `hold.guard`.
                Then cutting them is enough when the lease ends. For any other handler that goes on, the process ends.

        Raises:
            ConfigurationError: *handler* cannot be a handler, or *kind* has one already.
        """
        if callable(kind) and handler is None:
            return self.handler(_own_name(kind), kind, guarded=guarded)
        if handler is None:
            return lambda decorated: self.handler(kind, decorated, guarded=guarded)
        made = kind_of(kind, handler, clock=self._clock, random=self._host.random, guarded=guarded)
        self._kinds.register(kind, made)
        return handler

    @overload
    def source(self, name: P) -> P: ...
    @overload
    def source(self, name: str) -> Callable[[P], P]: ...
    @overload
    def source(self, name: str, plugin: Callable[[], object]) -> object: ...
    def source(self, name: Any, plugin: Callable[[], object] | None = None) -> object:
        """
        Register the class that fetches resources for sources of the kind "source.*name*".

        Use it as a decorator, `@drm.source("customers")`, or pass *plugin*, on each node and before `start`. Without a
        name, that of the class counts.
        `pydrm.sources.plugin` describes the class.

        Raises:
            ConfigurationError: *plugin* has no method `fetch_resources`, or *name* is taken.
        """
        if callable(name) and plugin is None:
            return self.source(_own_name(name), name)
        if plugin is None:
            return lambda decorated: self.source(name, decorated)
        self._sources.register(name, plugin)
        return plugin

    # --- starting and stopping ---------------------------------------------------------------------------------------

    def validate(self, *resources: Resource) -> None:
        """
        Check *resources* with their kinds, or those of the settings if none are given. Changes nothing.

        Raises:
            InvalidResource: One does not fit its kind, or the kind or a callback is not registered.
        """
        for resource in resources or (*self._config.resources, *self._config.sources):
            self._builder.validate(resource)

    async def start(self) -> None:
        """
        Start this node; return when it has joined and the cluster has the resources and budgets of its settings.

        Joining has no time limit: the node waits for a majority of the voters. Calling `start` again while the node
        runs waits too, and starts nothing. Cancelling it leaves the node running; `stop` ends it.

        Raises:
            ConfigurationError: An address, the TLS files, the data directory or a configured resource cannot be used,
                or the cluster has other settings.
            Superseded: Another process runs under this node's name.
            Unavailable: `stop` was called before the node had joined.
        """
        self._start_failure = None
        try:
            await self._start()
        except Unavailable:
            # The node was stopped meanwhile.
            raise
        except DrmError as error:
            self._start_failure = error
            raise

    async def _start(self) -> None:
        if self._node is None or not self._node.is_running:
            refuse_green_threads()
            # Not by `validate`: a subclass may have had a method of this name before there was one here.
            for resource in (*self._config.resources, *self._config.sources):
                self._builder.validate(resource)
            config = self._config
            if self._workers is not None:
                from pydrm.admin.local_server import LocalServer

                await self._workers.until_turn(self._kinds.make_all)
                config = attrs.evolve(config, data_dir=self._workers.data_dir)
                self._worker_port = LocalServer(self, self._workers.socket)
                self._worker_port.open()
            if self._admin is not None:
                self._admin.open()
            self._built_in.count_anew()
            self._process_stops = False
            self._node = RunningNode(config, self._kinds, self._host, self._hold_hooks, self._abilities())
            self._node.start()
        node = self._node
        await node.until_joined()
        await add_configured(
            self._config,
            node,
            self._running,
            builder=self._builder,
            proposer=self._proposer,
            clock=self._clock,
        )

    @on_node_loop
    async def stop(self) -> None:
        """
        Hand over this node's resources, end its lease, and return when nothing of the node runs any more.

        Handing over takes `drain_timeout` at most. The node keeps its vote, and can be started again. Does nothing if
        the node does not run. Cancelling it does not keep the node from stopping.
        """
        if self._workers is not None:
            self._workers.is_over = True
        if self._node is not None:
            await self._node.stop()
        if self._worker_port is not None:
            await self._worker_port.close()
        if self._admin is not None:
            await self._admin.close()
        if self._workers is not None:
            self._workers.leave()

    @on_node_loop
    async def wait_closed(self) -> None:
        """
        Return when this node has stopped; at once if it was never started.

        Raises:
            DrmError: The node stopped by itself, for this reason.
        """
        if self._node is not None:
            await self._node.wait_closed()

    async def run(self) -> None:
        """
        Start this node if it does not run; return when it has handed over because of SIGTERM, SIGINT or SIGHUP.

        For apps that own their process. A second signal ends the process at once. A signal that was ignored when the
        process started stays ignored, as under `nohup`. In a web server, which has handlers of its own, use
        `lifespan`.

        Raises:
            ConfigurationError: As for `start`; or this is not the main thread, the only one that receives signals.
            DrmError: The node stopped by itself, for this reason.
        """
        try:
            async with until_signal():
                await self.start()
                await self.wait_closed()
        finally:
            await self.stop()

    def lifespan(self, app: object = None, *, hand_over_at_signal: bool = True) -> AbstractAsyncContextManager[None]:
        """
        Have this node live as long as a web app: `FastAPI(lifespan=drm.lifespan)`.

        Inside a lifespan of your own, use `async with drm.lifespan(app)`. The server starts without waiting for the
        cluster. The node hands over at SIGTERM or SIGINT, while the server still waits for its clients. If the node
        ends by itself, the process sends itself SIGTERM.

        Args:
            app: The web app. It is not used.
            hand_over_at_signal: False: hand over when the lifespan ends, which is after the last client has gone.

        Raises:
            ConfigurationError: A setting or a configured resource cannot be used.
        """
        return self._lifespan(hand_over_at_signal=hand_over_at_signal)

    @contextlib.asynccontextmanager
    async def _lifespan(self, *, hand_over_at_signal: bool) -> AsyncIterator[None]:
        from pydrm.manager.web.lifespan import lifespan
        from pydrm.manager.web.workers import Workers, is_web_worker

        if is_web_worker():
            from pydrm.manager.web.remote_node import RemoteNode

            self._workers = Workers(self._config.cluster, self._config.node, self._config.data_dir)
            self._other_worker = RemoteNode(self._workers.socket)
        try:
            async with lifespan(
                self, hand_over_at_signal=hand_over_at_signal, on_signal=self._process_is_asked_to_stop
            ):
                yield
        finally:
            if self._workers is not None and self._other_worker is not None:
                self._other_worker.close()
                self._workers.close()
                self._workers = self._other_worker = None

    async def cleanup_ctx(self, app: object) -> AsyncIterator[None]:
        """Do the same as `lifespan` for an app of aiohttp: `app.cleanup_ctx.append(drm.cleanup_ctx)`."""
        async with self.lifespan(app):
            yield

    def probes(self) -> Probes:
        """
        Return an ASGI app that answers `/livez`, `/readyz` and `/metrics`, for `app.mount("/drm", drm.probes())`.

        It changes nothing, and asks for no password. The admin port answers the same paths.
        """
        from pydrm.monitoring.optional import metrics_text

        return Probes(
            lambda: health_of(self._node, self._start_failure, process_stops=self._process_stops),
            lambda: metrics_text(self._reading),
            lambda: self._other_worker.probe if self._asks_other_worker() and self._other_worker else None,
        )

    def collector(self) -> Collector:
        """
        Return the metrics of this node, for a registry of your own: `REGISTRY.register(drm.collector())`.

        Raises:
            ConfigurationError: prometheus-client is missing: `pip install 'pydrm[metrics]'`.
        """
        from pydrm.monitoring.optional import collector

        return collector(self._reading)

    def _reading(self) -> Reading:
        from pydrm.manager.views.metrics import reading_of

        return reading_of(self._config, self._node, self._built_in.counts, now=self._clock.now())

    def _process_is_asked_to_stop(self) -> None:
        self._process_stops = True

    async def __aenter__(self) -> Self:
        self._leaving = LeavingAtSignal()
        try:
            await self.start()
        except BaseException:
            await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.stop()
        finally:
            self._leaving.over()

    # --- changes -----------------------------------------------------------------------------------------------------

    @on_node_loop
    async def add(self, *resources: Resource | Iterable[Resource], timeout: Timeout = 10) -> list[AssignmentView]:
        """
        Add *resources* to the cluster; return their assignments, which name their holders.

        The holders may not have opened the resources yet. Adding the same definition again changes nothing; another
        definition with the same id replaces the old one. All definitions are checked first. A call with more than some
        hundred resources adds them in parts, each of which is added as a whole or not at all.

        Raises:
            InvalidResource: A definition does not fit its kind; nothing was added.
            Unavailable: No majority answered in time. Resources may still be added; repeat the call.
        """
        flat = flatten(resources)
        definitions = await self._builder.definitions(flat)
        await self._proposer.add(definitions, seconds_of(timeout))
        await free_in_parts(definitions)
        views: list[AssignmentView] = []
        for start in range(0, len(flat), VIEWS_MAX):
            part = flat[start : start + VIEWS_MAX]
            views += assignment_views(self._running().engine.state, ((resource.id, 0) for resource in part))
            if len(part) == VIEWS_MAX:
                await asyncio.sleep(0)
        return views

    @on_node_loop
    async def remove(self, *ids: str | Resource, timeout: Timeout = 10) -> list[str]:
        """
        Remove resources from the cluster; return the ids that it had.

        `get` does not find a removed resource any more, but its holder may still be closing it. Safe to repeat.

        Raises:
            Unavailable: No majority answered in time. The resources may still be removed; repeat the call.
        """
        return await self._proposer.propose_for(ids, RemoveResources, seconds_of(timeout))

    @on_node_loop
    async def pause(self, *ids: str | Resource, reason: str = "", timeout: Timeout = 10) -> list[str]:
        """
        Leave resources without a holder until `resume`; return the ids that the cluster has.

        Their holders close them as for a handover, and may still be doing so when this returns. A pause outlives
        restarts and new definitions. Safe to repeat.

        Args:
            reason: A text for people, shown with the resources.

        Raises:
            Unavailable: No majority answered in time. The resources may still be paused; repeat the call.
        """
        why = checked_reason(reason)
        return await self._proposer.propose_for(ids, lambda part: PauseResources(part, why), seconds_of(timeout))

    @on_node_loop
    async def resume(self, *ids: str | Resource, timeout: Timeout = 10) -> list[str]:
        """
        End the pause or the quarantine of resources; return the ids that the cluster has. Safe to repeat.

        Raises:
            Unavailable: No majority answered in time. The resources may still be resumed; repeat the call.
        """
        return await self._proposer.propose_for(ids, ResumeResources, seconds_of(timeout))

    # The names in the Node.js original.
    allocate = add
    deallocate = remove

    @on_node_loop
    async def force_release(self, id: str | Resource, *, reason: str, timeout: Timeout = 10) -> None:
        """
        Take a resource from a holder that does not close it, for example one in the state "stuck".

        This gives up the promise of one holder: another node may open the resource while the old holder still has it
        open.

        Args:
            reason: A text for people, shown by `audit`.

        Raises:
            ClusterRefused: The cluster has no such resource (reason "not-found"), or it has no holder or a new one
                ("stale").
            Unavailable: No majority answered in time. The resource may still be released.
        """
        why = checked_reason(reason)
        id = checked_id(id)
        assignment = self._running().engine.state.assignments.get((id, 0))
        token = assignment.holder.token if assignment is not None and assignment.holder is not None else 0
        try:
            await self._proposer.propose(ForceRelease(id, 0, token, why), seconds_of(timeout))
        except ClusterRefused as refused:
            if refused.reason != "not-found":
                raise
            raise ClusterRefused(f"there is no resource {id!r}", reason="not-found") from None

    @on_node_loop
    async def reconnect(self, id: str | Resource, *, reason: str = "", timeout: Timeout = 10) -> None:
        """
        Have the holder of a resource close its connection and open another one, under the same token.

        Any node can ask. Returns when the holder closes the connection. A callback that runs is not cancelled. Calls
        for one resource at the same time replace its connection once. Does nothing if there is no connection now,
        because the next one is another one in any case.

        Args:
            reason: A text for people, shown with the resource.

        Raises:
            ClusterRefused: Nothing was closed. The reasons: there is no such resource ("not-found"), no node holds it
                ("not-held"), it cannot be opened until its definition changes ("not-open"), its kind has no connection
                of its own ("no-reconnect"), or the holder's version of pydrm is too old ("unsupported").
            Unavailable: The holder did not answer in time. It may still open another connection.
        """
        why = checked_reason(reason)
        await self._running().relay.reconnects.request(checked_id(id), why, timeout=seconds_of(timeout))

    # --- sending -----------------------------------------------------------------------------------------------------

    @on_node_loop
    async def publish(
        self,
        topic: str,
        payload: bytes | str | Json,
        *,
        event_id: str | None = None,
        hold: Hold | None = None,
        timeout: Timeout = 10,
    ) -> Publication:
        """
        Publish an event: the cluster delivers it to each webhook whose topics match.

        Once this has returned, the event is delivered even if this node dies. With an *event_id* the call is safe to
        repeat: the cluster ignores an id that it remembers, for 24 hours and among the newest 100,000. Without one, a
        repeated call publishes another event.

        Args:
            topic: Words with dots between them, such as "orders.created".
            payload: Bytes, a string, or JSON values; at most 262,144 bytes.
            event_id: The id that receivers get, in printable ASCII; `pydrm.event_id` makes one.
            hold: The hold of the handler that publishes. Once it is over, the event is refused.

        Raises:
            ConfigurationError: The topic, the payload or the id cannot be used; nothing was published.
            Fenced: *hold* is over; nothing was published.
            ClusterRefused: The cluster has no room for the event (reason "full"), or too many webhooks match
                ("invalid").
            Unavailable: No majority answered in time. The event may still be published; repeat the call if it has an
                *event_id*.
        """
        if hold is not None:
            return await hold.publish(topic, payload, event_id=event_id, timeout=seconds_of(timeout))
        publishing = self._running().publishing
        return await publishing.publish(topic, payload, event_id=event_id, by=None, timeout=seconds_of(timeout))

    @on_node_loop
    async def send(self, id: str | Resource, data: str | bytes, *, timeout: Timeout = 10) -> Delivered:
        """
        Send *data* over the connection that the holder of a resource has open; return the holder and its token.

        Any node can send. Returns when the holder has given *data* to its operating system, under a hold that was valid
        before and after. *data* may still be lost with the connection: only the third party knows whether it arrived.
        Data from one node to one resource is sent in the order of the calls. While the resource moves or opens, *data*
        waits for the next holder. Nothing is sent twice.

        Args:
            data: At most 1 MiB; a str is sent as text, bytes as binary.

        Raises:
            ConfigurationError: *data* is neither str nor bytes.
            ClusterRefused: Nothing was sent. The reasons: there is no such resource ("not-found"), no node held it in
                time ("not-held"), it was not open in time, or is failing ("not-open"), its kind cannot send
                ("no-send"), its handler refuses ("refused"), or *data* is too long ("too-large").
            Unavailable: The holder did not answer in time. If `unsent` is true, nothing was sent; otherwise *data* may
                have been sent.
        """
        return await self._running().relay.send(checked_id(id), data, timeout=seconds_of(timeout))

    # --- maintenance -------------------------------------------------------------------------------------------------

    @on_node_loop
    async def cordon(self, node: str, *, timeout: Timeout = 10) -> None:
        """
        Have the node *node* get nothing new until `uncordon`. It keeps its resources. Safe to repeat.

        That outlives restarts, and ends a drain of the node. A resource that no other node may hold still goes to it.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be cordoned; repeat the call.
        """
        await self._proposer.propose(Cordon(node), seconds_of(timeout))

    @on_node_loop
    async def uncordon(self, node: str, *, timeout: Timeout = 10) -> None:
        """
        Let the node *node* get resources again. Safe to repeat.

        It gets its share as a node does that has joined: after `even_after`, or by `balance`.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The cordon may still end; repeat the call.
        """
        await self._proposer.propose(Uncordon(node), seconds_of(timeout))

    @on_node_loop
    async def drain(self, node: str, *, timeout: Timeout = 10) -> list[LeftRow]:
        """
        Cordon the node *node*, and have it hand over its resources, while its process goes on. Safe to repeat.

        Return when it holds nothing, when nothing more can be moved, or when *timeout* is over. The rest goes on
        moving after that, until `uncordon` or `cordon`.

        Returns:
            The resources that the node still holds, and why.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be drained; repeat the call.
        """
        deadline = self._clock.now() + seconds_of(timeout)
        await self._proposer.propose(Cordon(node, drains=True), seconds_of(timeout))
        while self._clock.now() < deadline and goes_on(self._running().engine.state, node):
            await self._clock.sleep(_DRAIN_POLL_S)
        # With 100,000 resources that takes a second.
        return await asyncio.to_thread(self.left_at, node)

    @forward_to_node
    def left_at(self, node: str) -> list[LeftRow]:
        """
        Return the resources that the drained node *node* still holds, and why, as this node knows it.

        Raises:
            Unavailable: This manager does not run.
        """
        return left_at(self._running().engine.state, node)

    @on_node_loop
    async def move(self, id: str | Resource, node: str, *, timeout: Timeout = 10) -> None:
        """
        Have the node *node* hold the resource *id*. Safe to repeat.

        Returns when that is decided. The present holder keeps the resource until *node* is ready to open it. The
        resource is not moved for the sake of the load then, until it has had another holder. If it is on its way
        already, this waits for that.

        Raises:
            ClusterRefused: There is no such resource or node (reason "not-found"), or the node may not hold it
                ("invalid"); the error says why. Or the resource had no holder in time, or was on its way ("stale"); or
                a node is too old ("unsupported").
            Unavailable: No majority answered in time. The resource may still be moved; repeat the call.
        """
        command = Move(checked_id(id), node)
        await self._proposer.propose_fresh(lambda: command, seconds_of(timeout))

    @forward_to_node
    def plan(self, *, without: str) -> Plan:
        """
        Tell which resources the node *without* hands over when it stops, how long that takes, and whether it is safe.

        Changes nothing. It is safe only if this node has quorum, and enough other voters are linked and not stopping.

        Raises:
            ClusterRefused: There is no such node (reason "not-found").
            Unavailable: This manager does not run.
        """
        node = self._running()
        return plan_of(node.engine.state, without, node.quorum)

    @on_node_loop
    async def balance(self, *, timeout: Timeout = 10) -> None:
        """
        Give each node its share of the resources now.

        The cluster does so by itself when no node has joined for `even_after`, so that a deploy moves each resource as
        seldom as can be. A node that ends again and again is still passed over.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"): then each node gets its share when it joins.
            Unavailable: No majority answered in time. Resources may still be moved; repeat the call.
        """
        # A node may have joined meanwhile.
        await self._proposer.propose_fresh(
            lambda: Even(self._running().engine.state.next_incarnation - 1), seconds_of(timeout)
        )

    @on_node_loop
    async def forget_node(self, name: str, *, timeout: Timeout = 10) -> None:
        """
        Drop a node without a vote that has left from the list of nodes. It may come back.

        The cluster does so by itself with all but the newest 100 of them.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"); or it runs, has a vote, or may still have
                resources open ("invalid").
            Unavailable: No majority answered in time. The node may still be dropped; repeat the call.
        """
        known = self._running().engine.state.nodes.get(name)
        incarnation = known.incarnation if known is not None else 0
        await self._proposer.propose(ForgetNode(name, incarnation), seconds_of(timeout))

    @on_node_loop
    async def finish_upgrade(self, *, timeout: Timeout = 10) -> int:
        """
        Put the newest protocol that all nodes can apply in force now, and return its number. Safe to repeat.

        The cluster does so by itself a day after the last node was upgraded. Until then a node can go back to its
        former version of pydrm, and afterwards it cannot. `status` has the reason for the wait under "protocol".

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"); the error names it.
            Unavailable: No majority answered in time. The protocol may still come into force; repeat the call.
        """
        return await self._proposer.finish_upgrade(seconds_of(timeout))

    # --- queries -----------------------------------------------------------------------------------------------------

    @forward_to_node
    def get(self, id: str | Resource) -> Resource | None:
        """Return the definition of a resource; None if there is none, or it is being removed."""
        return defined_resource(self._node.engine.state, checked_id(id)) if self._node is not None else None

    @forward_to_node
    def assignments(self) -> list[AssignmentView]:
        """Return the assignment of each resource: its holder, state and token."""
        return assignment_views(self._node.engine.state, fenced=self._fenced()) if self._node is not None else []

    def holds(self, id: str | Resource) -> bool:
        """Return whether this node holds a resource now, under a valid lease. It need not be open yet."""
        id = id.id if isinstance(id, Resource) else id
        return self._node is not None and self._node.agent.holds(id)

    @forward_to_node
    def resources(self) -> list[ResourceRow]:
        """Return all resources, sorted by id, as this node knows them."""
        return resource_rows(self._node.engine.state, fenced=self._fenced()) if self._node is not None else []

    @forward_to_node
    def history(
        self, id: str | Resource | None = None, *, after: int | None = None, since: float | None = None
    ) -> list[HistoryEntry]:
        """
        Return the history of the resource *id*, or of all, the oldest entry first, as this node knows it.

        The cluster keeps the newest 50 entries of each resource, and 20,000 in all. It begins when protocol 2 is in
        force.

        Args:
            after: Only entries with a higher `number`. If some of these are not kept any more, one entry tells that.
            since: Only entries from this time on, in seconds since the epoch.
        """
        id = None if id is None else checked_id(id)
        return history_of(self._node.engine.state, id, after=after, since=since) if self._node is not None else []

    async def watch(self, id: str | Resource | None = None, *, after: int | None = None) -> AsyncIterator[HistoryEntry]:
        """
        Yield new entries of the history of the resource *id*, or of all, until you stop it.

        Args:
            after: The `number` of the last entry that you have seen, also if that was at another node. None: begin now.
        """
        id = None if id is None else checked_id(id)
        while True:
            try:
                node = self._running()
                break
            except RunsElsewhere as error:
                seen = await error.worker.history(id, after)
            for entry in seen:
                if after is not None:
                    yield entry
                after = entry["number"]
            after = after or 0
            await self._clock.sleep(_WATCH_POLL_S)
        async for entry in watch(lambda: node.engine.state, id, after=after, clock=self._clock):
            yield entry

    @forward_to_node
    def why(self, id: str | Resource) -> Explanation:
        """
        Explain which node holds the resource *id* and why, why it is not open, and how to change that.

        Raises:
            ClusterRefused: There is no such resource (reason "not-found").
            Unavailable: This manager does not run.
        """
        return why_of(self._running().engine.state, checked_id(id), fenced=self._fenced())

    @forward_to_node
    def audit(self) -> list[ReleaseRow]:
        """Return the releases by force, the oldest first. The cluster keeps the newest 1,000."""
        return audit_rows(self._node.engine.state) if self._node is not None else []

    @forward_to_node
    def status(self) -> ClusterStatus:
        """Return how this node sees its cluster, as JSON values; `pydrm status --json` prints them."""
        return status_of(self._config, self._node, self._built_in.counts, now=self._clock.now())

    # --- internals ---------------------------------------------------------------------------------------------------

    def _fenced(self) -> str:
        """Return the name of this node if it has closed everything because its lease is over; or ""."""
        is_fenced = self._node is not None and not self._node.lease.valid(self._clock.now())
        return self._config.node if is_fenced else ""

    def _abilities(self) -> Abilities:
        return Abilities(
            kinds=lambda: {*self._kinds, *installed_names()},
            callbacks=lambda: self._callbacks,
            hooks=lambda: self._built_in.connect_hooks,
            labels=self._config.labels,
            capacity=self._config.capacity,
        )

    def _asks_other_worker(self) -> bool:
        return self._workers is not None and not self._workers.is_node and not self._workers.is_over

    def _running(self) -> RunningNode:
        if self._other_worker is not None and self._asks_other_worker():
            raise RunsElsewhere(self._other_worker)
        if self._node is not None and self._node.is_in_parent:
            raise Unavailable("this process was forked from that of the node; use pydrm.Client here")
        if self._node is None or not self._node.is_running:
            raise Unavailable("this manager does not run; start it first")
        return self._node


def _own_name(registered: Callable[..., object]) -> str:
    """Return the name of a function or class that was registered without one."""
    name = getattr(registered, "__name__", "")
    if not name:
        raise ConfigurationError(f'is missing for {registered!r}: register it by ("name")', field="name")
    return str(name)
