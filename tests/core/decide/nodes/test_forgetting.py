"""Nodes that have left: which ones are forgotten, by command or because there are too many."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.nodes import ForgetNode, Resign
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.nodes import LEFT_KEPT
from pydrm.core.decide.placement.placement import STEP_ASSIGNMENTS_MAX
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.nodes import Role
from pydrm.core.state.responses import Done, Reason
from tests.core.build import VOTERS, Cluster, add, cluster, join, numbered, rejected


def with_workers(*names: str, protocol: int = PROTOCOL) -> Cluster:
    """A cluster of voters that uses *protocol*, which *names* have joined as workers."""
    built = cluster()
    for voter in VOTERS:
        built.apply(replace(join(voter.name, nonce=voter.name), protocol=PROTOCOL))
    if protocol > 1:
        assert built.do(RaiseProtocol(protocol)) == Done()
    for name in names:
        come(built, name)
    return built


def come(built: Cluster, name: str) -> None:
    number = built.state.next_incarnation
    worker = join(name, nonce=f"boot-{number}", replaces=built.incarnation(name))
    assert isinstance(built.do(replace(worker, role=Role.WORKER, protocol=PROTOCOL)), Done)


def forget(built: Cluster, name: str) -> Reason | None:
    return rejected(built.apply(ForgetNode(name, built.incarnation(name))))


def test_a_worker_that_left_is_forgotten_with_its_watermarks_and_can_come_back():
    built = with_workers("w1")
    built.raise_watermark("w1", 1000)
    built.resign("w1")

    assert forget(built, "w1") is None

    assert "w1" not in built.state.nodes
    assert all(node != "w1" for node, _ in built.state.watermarks)
    come(built, "w1")
    assert built.state.nodes["w1"].is_alive


def test_a_forgotten_process_cannot_act_any_more():
    built = with_workers("w1")
    incarnation = built.incarnation("w1")
    built.expire("w1")
    forget(built, "w1")

    assert rejected(built.apply(Resign("w1", incarnation))) is Reason.SUPERSEDED


def test_live_voting_or_unknown_node_is_not_forgotten():
    built = with_workers("w1")
    built.resign("a")

    assert forget(built, "w1") is Reason.INVALID
    assert forget(built, "a") is Reason.INVALID
    assert forget(built, "w2") is Reason.NOT_FOUND


def test_a_node_that_has_come_back_meanwhile_is_not_forgotten():
    built = with_workers("w1")
    built.resign("w1")
    asked = ForgetNode("w1", built.incarnation("w1"))
    come(built, "w1")

    assert rejected(built.apply(asked)) is Reason.STALE


@pytest.mark.slow
def test_node_is_kept_until_all_its_resources_are_reassigned():
    """Reassigning many resources takes several log entries."""
    built = with_workers("w1")
    for voter in VOTERS:
        built.resign(voter.name)
    built.apply(add(*numbered(2 * STEP_ASSIGNMENTS_MAX)))
    built.settle()
    built.expire("w1")

    early = forget(built, "w1")
    built.settle()

    assert early is Reason.INVALID
    assert forget(built, "w1") is None


@pytest.mark.parametrize("protocol", [1, PROTOCOL])
def test_most_recently_departed_workers_are_kept(protocol: int):
    """Workers in containers have a new name at each start. Older versions of pydrm keep them all."""
    names = [f"w{number}" for number in range(LEFT_KEPT + 5)]
    built = with_workers(protocol=protocol)
    built.checked = False
    for name in names:
        come(built, name)
        built.resign(name)

    come(built, "new")

    left = [name for name, node in built.state.nodes.items() if not node.is_alive]
    assert left == (names[-LEFT_KEPT:] if protocol >= 2 else names)
    assert all(voter.name in built.state.nodes for voter in VOTERS)
