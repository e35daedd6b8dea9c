"""`Members` and `RaftMember` on node a: which voter changes are proposed, and how the links follow the voter list."""

import random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.request import Request
from pydrm.core.commands.settings import AddVoter, RemoveVoter
from pydrm.engine.config import EngineConfig
from pydrm.engine.disk.data_directory import DataDirectory
from pydrm.engine.disk.entries import NO_OP, REGULAR
from pydrm.engine.links.frames import Hello
from pydrm.engine.links.transport import Transport
from pydrm.engine.membership.members import Members
from pydrm.engine.membership.raft_member import RaftMember
from pydrm.errors import ClusterRefused
from tests.core.build import VOTERS, cluster
from tests.engine.memory_disk import MemoryDisk
from tests.engine.raft_world import WorldClock


class Node:
    """Node a of the voters a to f. Applying an entry changes nothing, as if its commands were rejected."""

    def __init__(self) -> None:
        self.cluster = cluster()
        self.directory = DataDirectory(None, "orders", "a", disk=MemoryDisk(), new_id=lambda: "replica-a")
        self.directory.form("orders", {voter.name: voter.replica_id for voter in VOTERS})
        config = EngineConfig("orders", "a", "", "a.example:7000", {}, None, "process")
        self.members = Members(config, self.directory, self.cluster.state)
        self.hellos: dict[str, Hello] = {}
        self.transport = Mock(Transport, hellos=lambda: self.hellos)
        self.member = RaftMember(
            "a",
            self.cluster.state,
            self.members,
            self.directory,
            self.transport,
            lambda entry, index: None,
            connected=lambda: None,
            clock=WorldClock(),
            random=random.Random(0),
        )

    def link(self, name: str, **fields: str) -> None:
        self.hellos[name] = replace(self.members.hello(), **{"node": name, "replica_id": f"replica-{name}", **fields})


def test_adding_an_existing_voter_changes_nothing():
    node = Node()
    node.link("b")

    assert node.members.addition("b", node.hellos) is None
    assert node.members.addition("c", node.hellos) is None


@pytest.mark.parametrize(
    ("name", "fields", "message"),
    [("b", {"replica_id": "emptied"}, "pydrm nodes replace b"), ("w", {"role": "worker"}, "w is a worker")],
)
def test_worker_or_emptied_voter_cannot_be_added(name: str, fields: dict[str, str], message: str):
    node = Node()
    node.link(name, **fields)

    with pytest.raises(ClusterRefused, match=message) as caught:
        node.members.addition(name, node.hellos)

    assert caught.value.reason == "conflict"


@pytest.mark.parametrize(("name", "ending"), [("unknown", "e, f"), ("alive", "e, f"), ("left", "nodes forget left")])
def test_only_a_voter_can_be_removed(name: str, ending: str):
    node = Node()
    node.cluster.join("alive", "left")
    node.cluster.resign("left")

    with pytest.raises(ClusterRefused, match=f"{name} is not a voter.*{ending}$") as caught:
        node.members.removal(name)

    assert caught.value.reason == "not-found"


def test_link_may_close_before_raft_starts():
    node = Node()

    node.member.unlinked("b")

    assert node.member.form()


def test_link_is_closed_when_another_replica_gets_the_vote_of_its_name():
    node = Node()
    node.link("b")
    node.link("g", replica_id="other")
    node.member.form()
    node.transport.relink.assert_not_called()

    node.cluster.do(AddVoter("g", "replica-g", "g.example:7000", node.members.revision))
    node.member.follow_voters(node.member.raft)

    node.transport.relink.assert_called_once_with("g")


def test_voters_are_announced_once_a_pending_change_is_rejected():
    node = Node()
    journal = node.directory.journal
    journal.add(NO_OP, 1, 0)
    journal.add(REGULAR + encode_entry([encode_request(Request(RemoveVoter("b", "replica-b", 0)))]), 2, 1)
    journal.setRaftCommitIndex(2)
    node.member.form()
    node.transport.announce.assert_not_called()

    node.member.raft.tick()
    node.member.follow_voters(node.member.raft)

    node.transport.announce.assert_called_once()
