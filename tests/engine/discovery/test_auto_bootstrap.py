"""
`AutoBootstrap` of one replica, and what a connection to a silent pod proves.

tests/scenarios/simulation covers clusters.
"""

import asyncio
import errno
import socket
from collections.abc import Collection
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery import auto_bootstrap
from pydrm.engine.discovery.auto_bootstrap import AutoBootstrap, check_port
from pydrm.engine.discovery.pods import Pod, Port, Role
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ClusterSpec, ReplicaStatus
from tests.engine.discovery.pods import at, member, new, pod, results_of
from tests.engine.loops import on_a_loop
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize("error", [None, TimeoutError(), OSError(errno.EHOSTUNREACH, "No route to host")])
def test_unreachable_pod_does_not_count_as_refusing(error: OSError | None, monkeypatch: pytest.MonkeyPatch):
    """A pod behind a partition may have started without a report, and may belong to a cluster with quorum."""

    async def connect(*_: object) -> None:
        if error is not None:
            raise error
        await asyncio.Future()

    monkeypatch.setattr(asyncio.BaseEventLoop, "create_connection", connect)
    monkeypatch.setattr(auto_bootstrap, "_CONNECT_TIMEOUT_S", 0.01)

    assert asyncio.run(check_port("127.0.0.1:7001")) is Port.UNKNOWN


@on_a_loop
async def test_refused_connection():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))

        assert await check_port(f"127.0.0.1:{unused.getsockname()[1]}") is Port.REFUSED


@pytest.mark.parametrize(
    ("greeting", "closes", "expected"),
    [(b"", True, Port.CLOSED), (b"hello", True, Port.UNKNOWN), (b"", False, Port.UNKNOWN)],
    ids=["proxy", "replica", "replica with TLS"],
)
def test_accepted_connection(greeting: bytes, expected: Port, monkeypatch: pytest.MonkeyPatch, *, closes: bool):
    monkeypatch.setattr(auto_bootstrap, "_CONNECT_TIMEOUT_S", PATIENCE_S if closes else 0.05)

    class Server(asyncio.Protocol):
        def connection_made(self, transport: asyncio.Transport) -> None:
            transport.write(greeting)
            if closes:
                transport.close()

    async def check() -> Port:
        async with await asyncio.get_running_loop().create_server(Server, "127.0.0.1", 0) as server:
            return await check_port(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")

    assert asyncio.run(check()) is expected


@pytest.mark.parametrize(
    ("namespace", "cluster_id", "discover", "is_foreign"),
    [
        ("staging", "other", "orders:7001", True),
        ("staging", "", "staging:7001", True),
        ("shop", "other", "orders:7001", False),
        ("", "other", "orders:7001", False),
        ("staging", "mine", "orders:7001", False),
        ("staging", "other", "orders.staging.svc.cluster.local:7001", False),
    ],
)
def test_other_namespace_is_foreign(namespace: str, cluster_id: str, discover: str, *, is_foreign: bool):
    replica, lister = SimpleNamespace(request=None), SimpleNamespace(namespace="shop")
    auto = AutoBootstrap(replica, lister, print, None, voters=3, discover=[discover])
    other = ReplicaStatus("orders", "b", "id-b", "voter", "10.0.0.2:7001", cluster_id=cluster_id, namespace=namespace)

    assert auto.is_foreign(other, "mine") == is_foreign


@pytest.mark.parametrize("is_listed", [True, False])
def test_state_is_discarded_only_for_a_listed_dual_stack_pod(*, is_listed: bool):
    me = ReplicaStatus("orders", "a", "id-a", "voter", "127.0.0.1:7001", cluster_id="old", is_waiting=True)
    rival = ReplicaStatus("orders", "b", "id-b", "voter", "127.0.0.2:7001", cluster_id="new", revision=1)
    rival = replace(rival, has_quorum=True, leads=True, voters=(Voter("b", "id-b", rival.address),))
    found = {me.address: me, rival.address: rival, "[::1]:7001": rival}
    replica = AsyncMock(address=me.address, probe_all=AsyncMock(return_value=ProbeResults(tuple(found), found, {})))
    pods = [Pod("a", "a", ("127.0.0.1",), has_started=True), Pod("b", "b", ("127.0.0.2", "::1"), has_started=True)]
    lister = AsyncMock(return_value=pods if is_listed else pods[:1])
    auto = AutoBootstrap(replica, lister, print, SimpleNamespace(now=lambda: 0.0), voters=3)

    for _ in range(2):  # the first round only shows that the list is needed
        asyncio.run(auto.search(has_quorum=False))

    assert lister.await_count == 1
    assert auto.may_discard == is_listed


class Replica:
    """
    The replica in pod 1. It acts as the discovery and the clock of its `AutoBootstrap`.

    Attributes:
        replicas: Those that respond, including this one.
        probed: The addresses of the pods that it has probed.
        requests: The address of each request, and whether it was a commit.
    """

    address = at(1)

    def __init__(self) -> None:
        self.pods, self.replicas = [pod(1)], [new(1)]
        self.seconds = 0
        self.probed: set[str] = set()
        self.requests: list[tuple[str, bool]] = []
        self.list_pods = AsyncMock(side_effect=lambda: self.pods)
        self.auto = AutoBootstrap(self, self.list_pods, pytest.fail, self, voters=3)

    def now(self) -> float:
        return self.seconds

    async def probe_all(self, *, everyone: bool, also: Collection[str]) -> ProbeResults:
        self.probed.update(also)
        return replace(results_of(*self.replicas), listed=())  # `discover` is stale

    async def request(self, address: str, spec: ClusterSpec, *, commit: bool) -> str:
        self.requests.append((address, commit))
        return ""

    async def run(self, seconds: int) -> None:
        """Make one probe round per second, but stop after one that sends requests."""
        end = self.seconds + seconds
        while self.seconds < end and not self.requests:
            self.seconds += 1
            await self.auto.act(await self.auto.search(has_quorum=False))


@pytest.fixture
def replica(monkeypatch: pytest.MonkeyPatch) -> Replica:
    monkeypatch.setattr(auto_bootstrap, "check_port", AsyncMock(return_value=Port.UNKNOWN))
    return Replica()


@on_a_loop
async def test_deleted_pod_gets_its_grace_period(replica: Replica):
    """Rule 1."""
    replica.pods.append(pod(2, grace_s=30))
    await replica.run(60)

    replica.pods.pop()
    await replica.run(30)
    assert replica.requests == []

    await replica.run(1)
    assert replica.requests == [(at(1), False), (at(1), True)]


@on_a_loop
async def test_pod_that_starts_during_the_promises_prevents_the_commit(replica: Replica):
    """Rule 2. A new replica promises too, although it joins the recovered cluster only later."""
    replica.replicas = [member(1), new(2)]
    replica.list_pods.side_effect = lambda: [pod(1), pod(2), pod(3)] if replica.requests else [pod(1), pod(2)]

    await replica.run(60)

    assert replica.requests == [(at(2), False), (at(1), False)]


@on_a_loop
async def test_replica_lists_the_pods_only_until_it_may_join_the_leader(replica: Replica):
    """Rules 3 and 5."""
    replica.replicas.append(member(2, voters=[2], leads=True, has_quorum=True))
    replica.pods = [replace(pod(1), ips=()), pod(2)]
    await replica.run(5)
    assert not replica.auto.may_join

    replica.pods[0] = pod(1)
    replica.list_pods.reset_mock()
    await replica.run(5)

    assert (replica.auto.may_join, replica.list_pods.await_count) == (True, 1)


@on_a_loop
async def test_restarted_replica_waits_for_the_listed_pods(replica: Replica):
    """Rule 4."""
    replica.replicas, replica.pods = [member(1, is_waiting=True)], [pod(1), pod(2)]
    await replica.run(1)

    assert (await replica.auto.search(has_quorum=False)).listed == (at(1), at(2))


@on_a_loop
@pytest.mark.parametrize(("me", "probed"), [(new(1), {at(1), at(2)}), (member(1), {at(1)})])
async def test_similar_pod_is_probed_only_before_an_empty_cluster(
    replica: Replica, me: ReplicaStatus, probed: set[str]
):
    """Rule 6."""
    replica.replicas, replica.pods = [me], [pod(1), pod(2, role=Role.SIMILAR)]

    await replica.run(3)

    assert replica.probed == probed
