"""`Discovery` of one replica, with a fake transport and resolver. tests/scenarios/simulation covers whole clusters."""

import asyncio
import re
import socket
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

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
from pydrm.engine.links.prober import SILENT
from pydrm.engine.membership.members import Members
from pydrm.errors import Unavailable
from tests.engine.loops import on_a_loop
from tests.engine.memory_disk import MemoryDisk

MINE, THEIRS = "127.0.0.1:7001", "127.0.0.2:7001"
PEER = ReplicaStatus("orders", "b", "id-b", "voter", THEIRS)
SPEC = ClusterSpec("orders-1", (Voter("a", "id-a", MINE), Voter("b", "id-b", THEIRS)))
THIRD = Voter("c", "id-c", "127.0.0.3:7001")
MEMBER = replace(PEER, cluster_id="orders-1", voters=(*SPEC.voters, THIRD), revision=1)
LEADER = replace(MEMBER, leads=True, has_quorum=True)


class Replica:
    """
    The replica `a`. It acts as the owner, the transport and the clock of its `Discovery`.

    Attributes:
        records: The hosts that `discover` resolves to.
        response: The result of probing the other replica.
        probed: The address of each probe so far.
    """

    def __init__(self, *, restarted: bool = False, **settings: Any) -> None:
        self.records = ["127.0.0.1", "127.0.0.2"]
        self.response: ProbeResponse | str = ProbeResponse(PEER)
        self.seconds, self.raft = 0.0, None
        self.probed: list[str] = []
        self.dial_failures: dict[str, str] = {}
        self.expect, self.found, self.relink = Mock(), Mock(), Mock()
        self.binds: tuple[str, ...] = ()
        self.errors: list[BaseException] = []
        self.state, self.status, self.prober = State(), EngineStatus(), self
        config = EngineConfig("orders", "a", "", MINE, {}, None, "", discover=("orders:7001",), voters_wanted=3)
        config = replace(config, **settings)
        self.directory = DataDirectory(None, "orders", "a", disk=MemoryDisk(), new_id=lambda: "id-a")
        if restarted:
            self.join(SPEC, 1)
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
        self.probed.append(address)
        return self.response

    def hellos(self) -> dict[str, Any]:
        return {}

    def join(self, spec: ClusterSpec, revision: int) -> None:
        self.directory.form(spec.cluster_id, {voter.name: voter.replica_id for voter in spec.voters})

    def fail(self, error: BaseException) -> None:
        self.errors.append(error)

    def discard(self, why: str) -> None:
        raise AssertionError(why)

    async def run(self, seconds: float) -> None:
        end = self.seconds + seconds
        self.discovery.start()
        await until(lambda: self.seconds >= end or self.errors)
        await self.discovery.stop()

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


def test_replica_promises_one_spec_at_a_time():
    """Rule 2 in `bootstrap`."""
    replica, other = Replica(), Probe(PEER, replace(SPEC, cluster_id="orders-2"))
    replica.promise()

    assert "another init or recover" in replica.discovery.respond(other).rejection
    replica.seconds += bootstrap.PROMISE_S
    assert replica.discovery.respond(other).rejection == ""


def test_survivor_that_promises_a_recovery_leaves_its_cluster():
    """Rule 4 in `bootstrap`."""
    replica = Replica()
    replica.join(SPEC, 1)
    replica.hellos = lambda: {"b": None}

    replica.discovery.respond(Probe(PEER, ClusterSpec("orders-2", (), ("orders-1",), recovers=True)))

    assert replica.discovery.is_suspended
    replica.relink.assert_called_once_with("b")


@on_a_loop
@pytest.mark.parametrize(("other", "joined"), [(PEER, ""), (MEMBER, ""), (LEADER, "orders-1")])
async def test_new_replica_creates_nothing_and_joins_only_a_leader(other: ReplicaStatus, joined: str):
    """Rules 1 and 2."""
    replica = Replica()
    replica.response = ProbeResponse(other)

    await replica.run(60)

    assert (replica.directory.identity.cluster_id, replica.errors) == (joined, [])


@on_a_loop
async def test_leader_is_not_joined_beside_a_second_cluster():
    """Rule 2."""
    replica, rival = Replica(), replace(MEMBER, node="c", replica_id="id-c", cluster_id="orders-2")
    replica.probe = AsyncMock(side_effect=lambda address, *_: ProbeResponse(LEADER if address == THEIRS else rival))

    await replica.run(3)

    assert (replica.directory.empty, replica.errors) == (True, [])


@on_a_loop
async def test_leader_is_not_joined_before_this_pods_address_is_published():
    """Rule 3 in `auto_bootstrap`."""
    replica = Replica(list_pods=AsyncMock(return_value=[], namespace="shop"))
    replica.records, replica.response = ["127.0.0.2"], ProbeResponse(LEADER)

    await replica.run(3)

    assert (replica.directory.empty, replica.errors) == (True, [])


@on_a_loop
async def test_member_with_quorum_keeps_probing_unknown_addresses_and_absent_voters():
    """Rules 3 and 7."""
    replica = Replica()
    replica.join(SPEC, 1)
    replica.members.hint([THIRD], 1)
    replica.status = EngineStatus(has_majority=True)

    await replica.run(12)

    assert replica.probed.count(THIRD.address) > replica.probed.count(THEIRS) > 1


@on_a_loop
async def test_member_without_quorum_dials_newer_voters():
    """Rule 3."""
    replica = Replica()
    replica.join(SPEC, 1)
    replica.response = ProbeResponse(MEMBER)

    await replica.run(1)

    replica.expect.assert_called_with({"b": THEIRS, "c": THIRD.address})


def test_member_of_a_replaced_cluster_exits_and_starts_afresh():
    """Rule 4."""
    replica = Replica()
    replica.join(SPEC, 1)

    replica.discovery.respond(Probe(replace(MEMBER, cluster_id="orders-2", replaces=("orders-1",))))

    assert replica.directory.identity.obsolete == "cluster orders-1 was replaced by orders-2"
    assert len(replica.errors) == 1


@on_a_loop
@pytest.mark.parametrize(
    ("response", "waits", "exits"),
    [
        (SILENT, True, False),
        (ProbeResponse(MEMBER), False, False),
        (ProbeResponse(replace(LEADER, cluster_id="orders-2")), True, True),
    ],
)
async def test_restarted_replica_waits_until_a_recovery_is_ruled_out(
    response: ProbeResponse | str, waits: bool, exits: bool
):
    """Rule 5."""
    replica = Replica(restarted=True)
    replica.response = response

    await replica.run(3)

    assert (replica.discovery.is_suspended, bool(replica.errors)) == (waits, exits)


@on_a_loop
@pytest.mark.parametrize(
    ("is_member", "response", "advice"),
    [
        (False, ProbeResponse(PEER), ["init"]),
        (False, SILENT, []),
        (True, SILENT, ["recover"]),
        (True, ProbeResponse(LEADER), []),
    ],
)
async def test_commands_are_advised_only_without_a_sign_of_quorum(
    is_member: bool, response: ProbeResponse | str, advice: list[str]
):
    """Rule 6."""
    replica = Replica()
    replica.response = response
    if is_member:
        replica.join(SPEC, 1)

    await replica.run(5)

    assert re.findall(r"`pydrm (\w+)", replica.discovery.problem(replica.seconds, has_quorum=False)) == advice


@on_a_loop
async def test_the_reason_for_a_missing_voter_is_shown_and_logged_once(caplog: pytest.LogCaptureFixture):
    replica = Replica()
    replica.response = SILENT
    replica.join(SPEC, 1)
    replica.members.hint((THIRD,), 2)

    for reason in ("no route to host", "connection refused"):
        replica.dial_failures = {"c": f"c at {THIRD.address}: {reason}"}
        await replica.run(5)

        assert f"(c at {THIRD.address}: {reason})." in replica.discovery.problem(replica.seconds, has_quorum=False)
    [error] = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert "no route to host" in error


@on_a_loop
async def test_recovery_is_not_advised_from_probes_that_precede_the_loss_of_quorum():
    """Rule 6."""
    replica = Replica()
    replica.join(SPEC, 1)
    await replica.run(5)

    replica.discovery.problem(10, has_quorum=True)

    assert replica.discovery.problem(60, has_quorum=False).endswith("not in contact with a leader")


def test_directory_without_a_confirmed_entry_is_discarded():
    """Rule 8."""
    replica = Replica(restarted=True)
    replica.discard = Mock()
    me = replace(MEMBER.voters[0], confirmed=5, process="earlier")

    replica.discovery.respond(Probe(replace(MEMBER, voters=(me, *MEMBER.voters[1:]))))

    replica.discard.assert_called_once()


@on_a_loop
@pytest.mark.parametrize(("applied", "listens"), [(4, False), (5, True)])
async def test_restarted_replica_listens_only_after_replaying_its_log(applied: int, listens: bool):
    """Rule 8."""
    replica = Replica(restarted=True)
    replica.raft = SimpleNamespace(applied=applied, commit_index=5)

    await replica.run(1)

    assert (bool(replica.binds), replica.errors) == (listens, [])
