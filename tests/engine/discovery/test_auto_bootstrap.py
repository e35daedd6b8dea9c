"""What a connection to a silent pod proves, and which namespaces are foreign. tests/simulation covers the rest."""

from __future__ import annotations

import asyncio
import errno
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery import auto_bootstrap
from pydrm.engine.discovery.auto_bootstrap import AutoBootstrap, check_port
from pydrm.engine.discovery.pods import Pod, Port
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.links.frames import ReplicaStatus
from tests.engine.loops import on_a_loop
from tests.waiting import PATIENCE_S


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
