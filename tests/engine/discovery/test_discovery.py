"""`Discovery` of one replica, with a fake transport and resolver. tests/simulation covers whole clusters."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from pydrm.core.state.records.settings import Voter
from pydrm.core.state.state import State
from pydrm.engine.config import EngineConfig, EngineStatus
from pydrm.engine.discovery import bootstrap
from pydrm.engine.discovery.discovery import Discovery
from pydrm.engine.discovery.pods import Pod, PodListFailed
from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.links.frames import ClusterSpec, Probe, ProbeResponse, ReplicaStatus
from pydrm.engine.membership.members import Members
from pydrm.errors import Unavailable
from tests.engine.loops import on_a_loop
from tests.engine.memory_disk import MemoryDisk

MINE, THEIRS = "127.0.0.1:7001", "127.0.0.2:7001"
PEER = ReplicaStatus("orders", "b", "id-b", "voter", THEIRS)
SPEC = ClusterSpec("orders-1", (Voter("a", "id-a", MINE), Voter("b", "id-b", THEIRS)))


class Replica:
    """
    The new replica `a`. It acts as the owner, the transport and the clock of its `Discovery`.

    Attributes:
        records: The hosts that `discover` resolves to.
        response: The result of probing the other replica.
    """

    def __init__(self, **settings: Any) -> None:
        self.records = ["127.0.0.1", "127.0.0.2"]
        self.response: ProbeResponse | str = ProbeResponse(PEER)
        self.seconds, self.raft = 0.0, None
        self.binds: tuple[str, ...] = ()
        self.errors: list[BaseException] = []
        self.state, self.status, self.prober = State(), EngineStatus(), self
        config = EngineConfig("orders", "a", "", MINE, {}, None, "", discover=("orders:7001",), voters_wanted=3)
        config = replace(config, **settings)
        self.directory = DataDirectory(None, "orders", "a", disk=MemoryDisk(), new_id=lambda: "id-a")
        self.members = Members(config, self.directory, self.state)
        host = SimpleNamespace(clock=self, resolve=self.resolve)
        self.discovery = Discovery(config, self, self.members, self.directory, self, host)

    def now(self) -> float:
        return self.seconds

    async def sleep(self, seconds: float) -> None:
        self.seconds += seconds
        await asyncio.sleep(0)

    async def resolve(self, name: str, port: int) -> list[Any]:
        return [(socket.AF_INET, (host, port)) for host in self.records]

    async def start(self, *binds: str) -> None:
        self.binds = binds

    async def probe(self, address: str, probe: Probe, timeout_s: float) -> ProbeResponse | str:
        return self.response

    def hellos(self) -> dict[str, Any]:
        return {}

    def expect(self, addresses: object) -> None:
        pass

    def join(self, spec: ClusterSpec, revision: int) -> None:
        self.directory.form(spec.cluster_id, {voter.name: voter.replica_id for voter in spec.voters})

    def fail(self, error: BaseException) -> None:
        self.errors.append(error)

    def discard(self, why: str) -> None:
        raise AssertionError(why)

    def promise(self, sender: ReplicaStatus = PEER) -> ProbeResponse:
        return self.discovery.respond(Probe(sender, SPEC))

    def commit(self) -> ProbeResponse:
        return self.discovery.respond(Probe(PEER, SPEC, commit=True))


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0)


def test_promised_spec_is_carried_out():
    replica = Replica()

    assert replica.promise().status.has_promised
    assert replica.commit().status.cluster_id == "orders-1"


def test_spec_from_another_cluster_is_ignored():
    response = Replica().promise(replace(PEER, cluster="billing"))

    assert (response.status.cluster, response.status.has_promised) == ("orders", False)


def test_stopping_replica_does_not_promise_to_form_a_cluster():
    replica = Replica()
    replica.members.stopping = True

    response = replica.promise()

    assert (response.rejection, response.status.has_promised) == ("it is stopping", False)


def test_replica_with_quorum_does_not_promise_a_recovery():
    """The cluster may regain its quorum after the coordinator's probe round."""
    replica = Replica()
    replica.join(SPEC, 1)
    replica.status = EngineStatus(has_majority=True)

    response = replica.discovery.respond(Probe(PEER, ClusterSpec("orders-2", (), ("orders-1",), recovers=True)))

    assert (response.rejection, replica.discovery.is_suspended) == ("it has quorum", False)


def test_late_commit_is_rejected():
    replica = Replica()
    replica.promise()
    replica.seconds += bootstrap.COMMIT_S + 1

    response = replica.commit()

    assert (response.rejection, response.status.cluster_id) == ("its promise has expired", "")


def test_commit_is_rejected_after_joining_another_cluster():
    replica = Replica()
    replica.promise()
    replica.join(replace(SPEC, cluster_id="orders-2"), 1)

    response = replica.commit()

    assert (response.rejection, response.status.cluster_id) == ("it has joined cluster orders-2", "orders-2")


@on_a_loop
async def test_leader_of_another_cluster_is_reported_and_not_joined():
    replica = Replica()
    replica.response = ProbeResponse(replace(PEER, cluster="billing", cluster_id="billing-1", leads=True))

    replica.discovery.start()
    await until(lambda: replica.seconds)
    await replica.discovery.stop()

    problem = replica.discovery.problem(replica.seconds, has_quorum=False)
    assert problem == f"cannot connect to {THEIRS}: it belongs to cluster 'billing'"
    assert replica.directory.empty


@on_a_loop
async def test_replica_waits_until_discover_resolves():
    """Meanwhile, a command fails with the cause."""
    replica = Replica(advertise="")
    replica.records = []

    replica.discovery.start()
    await until(lambda: replica.seconds)
    with pytest.raises(Unavailable, match="no address for orders:7001"):
        await replica.discovery.init(1, "")
    replica.records = ["127.0.0.1"]
    await until(lambda: replica.binds)
    await replica.discovery.stop()

    assert (replica.binds, replica.errors) == ((MINE,), [])


@on_a_loop
async def test_replica_stops_if_it_cannot_listen():
    replica, error = Replica(), OSError("address in use")

    async def start(*binds: str) -> None:
        raise error

    replica.start = start
    replica.discovery.start()
    await until(lambda: replica.errors)

    assert replica.errors == [error]


@on_a_loop
async def test_commands_use_discover_if_the_pods_cannot_be_listed():
    async def list_pods() -> list[Pod]:
        raise PodListFailed("forbidden")

    list_pods.namespace = "shop"
    replica = Replica(list_pods=list_pods)
    replica.discovery.start()
    await until(lambda: replica.binds)

    probed = await replica.discovery.auto.probe_all()
    await replica.discovery.stop()

    assert (probed.listed, probed.found[THEIRS]) == ((MINE, THEIRS), PEER)
