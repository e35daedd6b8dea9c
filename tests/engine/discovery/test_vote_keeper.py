"""`VoteKeeper` of one replica, with a fake Raft and transport. tests/scenarios/simulation covers whole clusters."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from pydrm.core.codec import decode_entry, encode_entry, encode_request
from pydrm.core.commands.nodes import Describe, ForgetNode
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.settings import AddVoter, Form, RaiseProtocol, RemoveVoter
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.nodes import NodeState
from pydrm.engine.config import EngineConfig
from pydrm.engine.discovery.vote_keeper import FORGET_S, VoteKeeper
from pydrm.engine.discovery.votes import RETURN_S, Demote, Peer, Release, Step, next_step
from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.links.frames import NextIndex
from pydrm.engine.membership.members import Members
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, join
from tests.engine.memory_disk import MemoryDisk


class Replica:
    """
    The leader `a`, connected to the other *nodes*.

    Attributes:
        proposed: The commands that it has sent to the log. They are not applied.
        announced: The released process in each Hello that it has sent.
    """

    def __init__(self, nodes: str = "abc", voters: int = 3) -> None:
        self.cluster = Cluster()
        self.cluster.apply(Form("orders", VOTERS[:voters], LEASE_TTL_MS))
        for name in nodes:
            self.cluster.apply(replace(join(name), protocol=PROTOCOL))
        self.cluster.apply(RaiseProtocol(PROTOCOL))
        for name in nodes:
            self.cluster.apply(Describe(name, self.cluster.incarnation(name), ("websocket",), (), (), {}, 1000))
        config = EngineConfig("orders", "a", "", "", {}, None, "process-a", discover=("orders:7001",), voters_wanted=3)
        directory = DataDirectory(None, "orders", "a", disk=MemoryDisk(), new_id=lambda: "replica-a")
        directory.form("orders", {})
        self.members = Members(config, directory, self.cluster.state)
        self.hellos = {
            name: replace(self.members.hello(), node=name, replica_id=f"replica-{name}", nonce=f"process-{name}")
            for name in nodes[1:]
        }
        self.now = 0.0
        self.proposed: list[Command] = []
        self.announced: list[str] = []
        self.raft = MagicMock(is_leader=True, term=1, handing_over=False, pending_changes=0)
        self.raft.submit = lambda entry: self.proposed.extend(request.command for request in decode_entry(entry))
        transport = SimpleNamespace(
            hellos=self.hellos.copy,
            hello_of=self.hellos.get,
            announce=lambda: self.announced.append(self.members.releases),
        )
        self.keeper = VoteKeeper("a", self.cluster.state, self.members, transport, self.proposed.append)
        self.tick()
        self.tick()

    def tick(self, seconds: float = 0.4, *, silent: str = "") -> None:
        """Let *seconds* pass, and receive a response from all peers except the *silent* one."""
        self.now += seconds
        for name in self.hellos.keys() - {silent}:
            self.keeper.received(name, NextIndex(1, 1, reset=False, success=True), self.raft, self.now)
        self.keeper.tick(self.raft, self.now, may_transfer=True)

    def peer_stops(self, name: str, *, may_return: bool = False) -> None:
        self.hellos[name] = replace(self.hellos[name], stopping=True, may_return=may_return)
        self.keeper.linked(self.hellos[name])
        self.tick(0)

    def apply(self, command: Command) -> None:
        self.keeper.applying(encode_entry([encode_request(Request(command))]))
        self.cluster.apply(command)


def test_promotion_names_the_revision_and_the_incarnation():
    """Rules 1 and 2."""
    replica = Replica(voters=2)

    assert replica.proposed == [AddVoter("c", "replica-c", "", 1, replica.cluster.incarnation("c"))]


def test_removed_voter_stays_until_it_has_applied_a_later_change():
    """Rule 3."""
    replica = Replica()
    replica.members.stopping = True
    replica.apply(RemoveVoter("a", "replica-a", 1))
    replica.raft.configure_mock(is_leader=False, votes=False, leader="b")

    replica.tick()
    assert replica.keeper.is_needed

    [proof] = replica.proposed
    replica.apply(proof)
    assert not replica.keeper.is_needed


def test_stopping_leader_delays_the_transfer_briefly_while_it_holds_resources():
    """Rule 4."""
    replica = Replica()
    replica.cluster.apply(add("r1", "r2", "r3"))
    replica.members.stopping = True

    for _ in range(3):
        replica.tick()
    replica.raft.transfer_leadership.assert_not_called()

    replica.tick(5)
    replica.raft.transfer_leadership.assert_called_once_with(["b", "c"], waits=True)


def test_stopping_voter_is_removed_only_after_the_others_have_responded_again():
    """Rules 1 and 5."""
    replica = Replica()

    replica.peer_stops("c")
    replica.tick(silent="b")
    assert replica.proposed == []

    replica.tick()
    assert replica.proposed == [RemoveVoter("c", "replica-c", 1)]


@pytest.mark.parametrize("has_announced", [False, True])
def test_last_voter_stays_for_a_replica_that_has_not_announced_its_stop(has_announced: bool):
    """Rule 6."""
    replica = Replica("ab", voters=1)
    if has_announced:
        replica.peer_stops("b")

    del replica.hellos["b"]

    assert replica.keeper.is_needed is not has_announced


@pytest.mark.parametrize(("stopping", "proposed"), [(False, [ForgetNode("d", 4)]), (True, [])])
def test_stopping_leader_forgets_no_replica(stopping: bool, proposed: list[Command]):
    """Rule 6."""
    replica = Replica("abcd")
    replica.members.stopping = stopping
    replica.cluster.expire("d")
    del replica.hellos["d"]

    replica.tick()
    replica.tick(FORGET_S + 1)

    assert replica.proposed == proposed


@pytest.mark.parametrize("change", [{"pending_changes": 1}, {"is_leader": False}], ids=str)
def test_release_is_withdrawn_during_a_voter_change_and_by_a_former_leader(change: dict[str, object]):
    """Rule 7. The voter may be needed for the quorum of the next voter list."""
    replica = Replica()
    replica.peer_stops("c", may_return=True)
    replica.tick()

    replica.raft.configure_mock(**change)
    replica.tick()

    assert replica.announced == ["process-c", ""]


@pytest.mark.parametrize(
    ("process", "revision", "is_released"), [("process-a", 1, True), ("process-a", 2, False), ("earlier", 1, False)]
)
def test_release_applies_to_one_process_and_one_voter_list(process: str, revision: int, is_released: bool):
    """Rule 7."""
    replica = Replica()

    replica.hellos["b"] = replace(replica.hellos["b"], releases=process, members_revision=revision)

    assert replica.keeper.is_released("b") is is_released


@pytest.mark.parametrize(("now", "step"), [(0.0, Release("c")), (RETURN_S - 1, Release("c")), (RETURN_S, Demote("c"))])
def test_stopped_voter_keeps_its_vote_for_a_limited_time_after_an_exit_notice(now: float, step: Step):
    node = SimpleNamespace(state=NodeState.LEFT, is_alive=False, incarnation=3, ttl_ms=3000)
    state = SimpleNamespace(nodes={"c": node}, capabilities=MagicMock(zones={}))
    keeper = VoteKeeper("a", state, SimpleNamespace(voters=dict.fromkeys("abc")), None, None)
    keeper.linked(SimpleNamespace(node="c", stopping=True, may_return=True))
    keeper._last_contact_at["c"] = 0.0

    keeper.exited("c")
    exited = keeper._peer("c", {}, votes=True, log_end=10, now=now)

    assert exited.is_dead
    assert next_step([Peer("a", votes=True), Peer("b", votes=True), exited], "a", 3) == step
