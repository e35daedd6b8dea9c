"""
Runs `init` or `recover` without an operator when the Kubernetes pod list allows it. `pods` makes the decision.

    Rule 1.  A pod that has left the list may have been force-deleted, and then still runs for its grace period. So
             nothing is created until that has passed since the first list, and since a pod last disappeared.
    Rule 2.  Every pod promises, and then the pods are listed again. A response may be late, and a pod that started
             meanwhile may have taken over the old cluster.
    Rule 3.  A new replica joins only once `discover` or the list shows its address. So a pod without an address in the
             list belongs to no cluster.
    Rule 4.  A restarted replica waits for the listed pods instead of the addresses in `discover`, which may be stale.
    Rule 5.  While a leader is reachable, nothing else depends on the API.
    Rule 6.  Pods that need not respond are probed only if no other has a cluster, and so before an empty one is formed.
    Rule 7.  An address may pass to another app's pod. So replicas in other namespaces are ignored, and a restarted
             replica gives up its state for an unrelated cluster only if that runs in the listed pods.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from msgspec.structs import replace

from pydrm.core.command_table import supports
from pydrm.core.commands.settings import NoteFounding
from pydrm.core.state.state import State
from pydrm.engine.discovery import bootstrap
from pydrm.engine.discovery.pods import (
    DiscardState,
    Found,
    ListPods,
    Pod,
    PodListFailed,
    Port,
    Role,
    Wait,
    check_empty,
    decide,
    expected,
    replica_workloads,
)
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ClusterSpec, ReplicaStatus
from pydrm.engine.links.link_problems import printable
from pydrm.errors import ClusterRefused, Unavailable
from pydrm.system.address import split_address
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

_log = get_logger("pydrm.engine.discovery")

_WAIT_MIN_S = 7.0  # in which a cluster with quorum probes unknown addresses, and so reveals itself
_STAGGER_S = 2.0  # between the replicas' attempts, which would reject each other's promises
_BACKOFF_MAX_S = 15.0
_CONNECT_TIMEOUT_S = 1.0


class Replica(Protocol):
    """The part of `Discovery` that is used here."""

    @property
    def address(self) -> str: ...

    async def probe_all(self, *, everyone: bool = True, also: Collection[str] = ()) -> ProbeResults: ...

    async def request(self, address: str, spec: ClusterSpec, *, commit: bool) -> str: ...


class AutoBootstrap:
    """
    Runs on the engine's loop. It is also the `bootstrap.Coordinator` of an operator's commands.

    Attributes:
        problem: What this replica waits for; "" if it has found a leader and may join it.
        may_join: Whether Kubernetes has published this replica's address (rule 3).
        may_discard: Whether the leader in the latest probe round belongs to a cluster in the listed pods (rule 7).
        bootstrapped_at: The Unix time at which this process "formed" or "recovered" its cluster, if it did.
    """

    def __init__(
        self,
        replica: Replica,
        list_pods: ListPods,
        discard: Callable[[str], None],
        clock: Clock,
        *,
        voters: int,
        discover: Collection[str] = (),
    ) -> None:
        """*discard* stops this replica for the given reason, and makes it start afresh."""
        self.problem = ""
        self.may_join = self.may_discard = False
        self.bootstrapped_at: Mapping[str, float] = {}
        self._unrecorded: NoteFounding | None = None
        self.request = replica.request
        self._replica = replica
        self._list_pods = list_pods
        self._discard = discard
        self._clock = clock
        self._voters = voters
        self._needs_list = self._has_requested = False
        self._pods: list[Pod] | None = None  # the latest list, since this replica last saw a leader
        self._is_current = False  # whether it belongs to the latest probe round
        self._workloads: set[str] = set()  # that are known to run replicas
        self._warned = self._has_reported = False
        # The name of a Service in another namespace has that namespace as its second label.
        self._namespaces = {"", *(label for name in discover for label in split_address(name)[0].split(".")[1:2])}
        self._list_at = self._acts_at = self._backoff_s = 0.0
        self._level = logging.WARNING
        self._cluster_id = self._failure = ""

    @property
    def namespace(self) -> str:
        return self._list_pods.namespace

    def is_foreign(self, other: ReplicaStatus, cluster_id: str) -> bool:
        """Return whether *other* belongs to an installation in another namespace (rule 7)."""
        is_member = bool(cluster_id) and other.cluster_id == cluster_id
        return bool(self.namespace) and other.namespace not in (self.namespace, *self._namespaces) and not is_member

    async def search(self, *, has_quorum: bool) -> ProbeResults:
        """Return the next probe round, whose `listed` has the addresses of the pods that must respond (rule 4)."""
        mine, listed = self._replica.address, None
        if self._needs_list and not has_quorum and self._clock.now() >= self._list_at:
            listed = await self._list_or_back_off()
        probed, pods = await self._probe_pods(listed or [], everyone=not has_quorum)
        leader, cluster_id = probed.leader_to_join(), probed.found[mine].cluster_id
        # A leader that a member cannot follow, because its cluster is another one.
        rival_members = (
            probed.members(leader.cluster_id) if leader and cluster_id not in ("", leader.cluster_id) else {}
        )
        has_leader = has_quorum or (leader is not None and not rival_members)
        if listed is not None:
            pods = pods if has_leader else await _with_ports(pods, probed, mine)
            self._record_departures(pods)
        addresses = _addresses(expected(pods, mine), mine)
        self.may_join = self.may_join or mine in (*probed.listed, *addresses)
        # A dual-stack replica responds at two addresses, and `rival_members` has only one of them.
        rivals = {one.replica_id for one in rival_members.values()}
        self.may_discard = any(probed.found[at].replica_id in rivals for at in addresses if at in probed.found)
        self._is_current = listed is not None
        self._needs_list = not has_leader or not (self.may_join or cluster_id)
        if has_leader or cluster_id != self._cluster_id:
            self._pods, self._cluster_id = None, cluster_id
        if not self._needs_list:
            self.problem = ""
        elif self._failure:
            self._report(self._failure)
        elif has_leader:
            self.problem = f"neither `discover` nor the pods that `pod_selector` selects have the address {mine} yet"
        else:
            self.problem = self.problem or "listing the pods"
        is_complete = mine in addresses and "" not in addresses
        return replace(probed, listed=addresses, unresolved="" if is_complete else "the pod list is incomplete")

    async def act(self, probed: ProbeResults) -> None:
        """Form or recover the cluster if the result of `search` allows it."""
        if not self._needs_list and not self._has_requested and await self._list_or_back_off() is None:
            # Otherwise a missing permission would only show in an emergency.
            _log.warning("%s", printable(self._failure), extra=event("cluster.pods"))
        if self._pods is None or not self._is_current:
            return
        mine = self._replica.address
        pods = expected(self._pods, mine)
        step = decide(pods, probed, mine, voters=self._voters)
        if isinstance(step, Found):
            step = check_empty(step, self._pods)
        if isinstance(step, Wait):
            self._report(step.why, logging.ERROR if self._clock.now() >= self._acts_at else logging.WARNING)
        elif self._clock.now() < self._acts_at + _STAGGER_S * sum(address < mine for address in probed.listed):
            verb = "recovered" if isinstance(step, Found) and step.spec.recovers else "formed"
            self._report(f"the cluster will be {verb} automatically, after the pods' termination grace period")
        elif isinstance(step, DiscardState):
            self._discard(f"no replica has the state of cluster {self._cluster_id}")
        else:
            try:
                await self._found(step, pods, probed)
            except (ClusterRefused, Unavailable, PodListFailed) as error:
                self._report(f"retrying to create the cluster: {error}")

    async def _found(self, step: Found, pods: Collection[Pod], probed: ProbeResults) -> None:
        spec, mine = step.spec, self._replica.address
        # A replica promises a cluster spec without `recovers` only if it still belongs to no cluster.
        await bootstrap.collect(self, self._clock, replace(spec, recovers=False), step.new)
        await bootstrap.collect(self, self._clock, spec, [*step.first, *step.others])
        again = await _with_ports(await self._list(), probed, mine)
        if _identities(expected(again, mine)) != _identities(pods):
            raise Unavailable("the pods have changed")
        skipped = [pod.name for pod in again if pod.role is Role.SIMILAR and pod.has_started]
        if skipped and not spec.recovers:
            message = "pod %s looks like a replica, but did not respond as one. Check that it belongs to another app"
            _log.warning(message, printable(min(skipped)), extra=event("cluster.pods"))
        await bootstrap.commit(self, spec, step.first, step.others)

    async def probe_all(self) -> ProbeResults:
        """Return a probe round for an operator's command, which doesn't wait for containers that have exited."""
        mine = self._replica.address
        try:
            pods = await self._list()
        except PodListFailed:
            return await self._replica.probe_all()
        probed, pods = await self._probe_pods(pods, everyone=True)
        awaited = [pod for pod in expected(await _with_ports(pods, probed, mine), mine) if not pod.may_be_skipped]
        return replace(probed, listed=tuple(filter(None, _addresses(awaited, mine))), unresolved="")

    async def _probe_pods(self, pods: list[Pod], *, everyone: bool) -> tuple[ProbeResults, list[Pod]]:
        """Probe *pods* (rule 6). Return the probe round, and the pods with the roles that it has revealed."""
        mine = self._replica.address
        wanted = {*_addresses(expected(pods, mine), mine)} - {""}
        while True:
            probed = await self._replica.probe_all(everyone=everyone, also=wanted)
            self._workloads |= replica_workloads(pods, probed, mine)
            pods = self._with_known_roles(pods)
            more = {*_addresses(expected(pods, mine) if probed.cluster_ids else pods, mine)} - {""} - wanted
            if not more:
                return probed, pods
            wanted |= more

    def _with_known_roles(self, pods: Collection[Pod]) -> list[Pod]:
        return [replace(pod, role=Role.REPLICA) if pod.workload in self._workloads else pod for pod in pods]

    def record_bootstrap(self, spec: ClusterSpec) -> None:
        """Report that this replica has carried *spec* out."""
        self.bootstrapped_at = {"recovered" if spec.recovers else "formed": self._clock.wall()}
        self._unrecorded = NoteFounding(spec.cluster_id, spec.recovers)
        if spec.recovers:
            message = "recovered the state as cluster %s. Changes that this replica had not received are lost"
        else:
            message = "formed the empty cluster %s. Unless this is the first deployment, the former state is lost"
        _log.error(message, spec.cluster_id, extra=event("cluster.founded"))

    def history_entry(self, state: State) -> NoteFounding | None:
        """Return the command that adds the bootstrap to the history, or None if it is there or can't be added yet."""
        command, settings = self._unrecorded, state.settings
        # Until the recovery has ended, the state may have no current time.
        if command is None or settings is None or settings.recovering or not supports(settings, NoteFounding):
            return None
        if state.history.has_bootstrap(command.cluster_id):
            self._unrecorded = None
        return self._unrecorded

    def end_reports(self) -> bool:
        """Return whether a lack of quorum was logged since the last call."""
        has_reported, self._has_reported = self._has_reported, False
        return has_reported

    def _report(self, problem: str, level: int = logging.WARNING) -> None:
        if (problem, level) != (self.problem, self._level):
            _log.log(level, "no quorum: %s", printable(problem), extra=event("cluster.pods"))
            self._has_reported = True
        self.problem, self._level = problem, level

    async def _list_or_back_off(self) -> list[Pod] | None:
        began = self._clock.now()
        try:
            pods = await self._list()
        except PodListFailed as error:
            self._failure = f"cannot list the pods: {error}"
            self._backoff_s = min(2 * self._backoff_s or 1.0, _BACKOFF_MAX_S)
            self._list_at = max(self._list_at, self._clock.now() + self._backoff_s)
            return None
        self._failure, self._backoff_s = "", 0.0
        # Each replica requests the whole list, so they do it less often in a large cluster or namespace.
        now = self._clock.now()
        self._list_at = now + min(max(len(pods) / 4, now - began), _BACKOFF_MAX_S)
        return pods

    async def _list(self) -> list[Pod]:
        self._has_requested = True
        try:
            pods = self._with_known_roles(await self._list_pods())
        except PodListFailed as error:
            self._list_at = self._clock.now() + error.retry_s
            raise
        if not self._warned and (odd := [pod.name for pod in pods if pod.role in (Role.UNCERTAIN, Role.UNRELATED)]):
            self._warned = True
            message = (
                "`pod_selector` selects pod %s, which doesn't look like a replica. Narrow the selector, or declare the "
                "port of `discover` as a containerPort if it is one"
            )
            _log.warning(message, printable(min(odd)), extra=event("cluster.pods"))
        return pods

    def _record_departures(self, pods: list[Pod]) -> None:
        uids = {pod.uid for pod in pods}
        gone = pods if self._pods is None else [pod for pod in self._pods if pod.uid not in uids]
        # Otherwise a frequent CronJob would restart the wait forever, and a worker's grace period would prolong it.
        gone = [pod for pod in gone if pod.role is Role.REPLICA]
        if gone or self._pods is None:
            wait_s = max([_WAIT_MIN_S, *(pod.grace_s for pod in gone)])
            self._acts_at = max(self._acts_at, self._clock.now() + wait_s)
        self._pods = pods


def _addresses(pods: Collection[Pod], mine: str) -> tuple[str, ...]:
    return tuple(sorted({pod.address(mine) for pod in pods}))


def _identities(pods: Collection[Pod]) -> set[tuple[str, tuple[str, ...]]]:
    return {(pod.uid, pod.ips) for pod in pods}


async def _with_ports(pods: Collection[Pod], probed: ProbeResults, mine: str) -> list[Pod]:
    """Return *pods* with the state of the port of each one that is waited for and has not responded."""
    awaited = expected(pods, mine)
    if not probed.cluster_ids:
        awaited += [pod for pod in pods if pod.role is Role.UNRELATED and pod.is_running]
    addresses = sorted({*_addresses(awaited, mine)} - {""} - probed.found.keys())
    ports = dict(zip(addresses, await asyncio.gather(*map(check_port, addresses)), strict=True))
    return [replace(pod, port=ports.get(pod.address(mine), Port.UNKNOWN)) for pod in pods]


async def check_port(address: str) -> Port:
    """Connect to *address* without sending anything. A timeout proves nothing, because the pod may be cut off."""
    loop = asyncio.get_running_loop()
    outcome: asyncio.Future[Port] = loop.create_future()
    try:
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            transport, _ = await loop.create_connection(lambda: _FirstEvent(outcome), *split_address(address))
            try:
                return await outcome
            finally:
                transport.abort()
    except ConnectionRefusedError:
        return Port.REFUSED
    except OSError:
        return Port.UNKNOWN


class _FirstEvent(asyncio.Protocol):
    """Reports whether the peer closes the connection before it sends anything."""

    def __init__(self, outcome: asyncio.Future[Port]) -> None:
        self._outcome = outcome

    def data_received(self, data: bytes) -> None:
        if not self._outcome.done():
            self._outcome.set_result(Port.UNKNOWN)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._outcome.done():
            self._outcome.set_result(Port.CLOSED)
