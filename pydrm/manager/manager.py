"""
`ResourceManager`: the class that an app uses.

Managers share nothing, so one process can have several, each with handlers of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self

import attrs

from pydrm.agent.handles.hooks import HoldHooks
from pydrm.agent.handles.kind import Kinds
from pydrm.agent.handles.secret_policy import SecretPolicy
from pydrm.agent.reports.node_traits import Abilities
from pydrm.config.config import CLOSE_TIMEOUT_DEFAULT, Config
from pydrm.config.values import RawSettings
from pydrm.core.commands.resources import ForceRelease, PauseResources, RemoveResources, ResumeResources
from pydrm.core.state.records.resource import Resource, flatten
from pydrm.engine import Host, SystemHost
from pydrm.errors import ClusterRefused, DrmError, Unavailable
from pydrm.handlers.built_in import BuiltIn
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.installed import installed_kind, installed_names
from pydrm.manager.api.applied import Applied
from pydrm.manager.api.budgets import Budgets
from pydrm.manager.api.decorators import Registering
from pydrm.manager.api.maintenance import Planned
from pydrm.manager.api.messaging import Sending
from pydrm.manager.api.queries import Queries
from pydrm.manager.api.settings import Settings
from pydrm.manager.api.voters import Voters
from pydrm.manager.api.webhooks import Webhooks
from pydrm.manager.definitions import DefinitionBuilder, checked_id, checked_reason
from pydrm.manager.dispatch import RunsElsewhere, Timeout, on_node_loop, seconds_of
from pydrm.manager.lifecycle.green_threads import refuse_green_threads
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.lifecycle.seeding import add_configured
from pydrm.manager.lifecycle.signals import LeavingAtSignal, until_signal
from pydrm.manager.proposer import CallersProposer
from pydrm.manager.views.health import health_of
from pydrm.manager.views.rows import AssignmentView, assignment_views
from pydrm.monitoring.probes import Probes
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


class ResourceManager(Registering, Queries, Sending, Planned):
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
    async def remove(self, *ids: str, timeout: Timeout = 10) -> list[str]:
        """
        Remove resources from the cluster; return the ids that it had.

        `get` does not find a removed resource any more, but its holder may still be closing it. Safe to repeat.

        Raises:
            Unavailable: No majority answered in time. The resources may still be removed; repeat the call.
        """
        return await self._proposer.propose_for(ids, RemoveResources, seconds_of(timeout))

    @on_node_loop
    async def pause(self, *ids: str, reason: str = "", timeout: Timeout = 10) -> list[str]:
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
    async def resume(self, *ids: str, timeout: Timeout = 10) -> list[str]:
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
    async def force_release(self, id: str, *, reason: str, timeout: Timeout = 10) -> None:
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
    async def reconnect(self, id: str, *, reason: str = "", timeout: Timeout = 10) -> None:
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
