"""When a node on a slow link gives up its lease. The lease is 2 s, and a renewal may take 1.3 s."""

import pytest

from pydrm.agent.lease.lease import Lease, LeaseRenewer
from pydrm.agent.lease.slow_link import Failover, Movable, SlowLink
from tests.core.build import add, cluster, remove
from tests.core.timed_cluster import timed_cluster

pytestmark = pytest.mark.pure


class Node:
    """The node "a", which has joined at 100 s. *movable* says how many of its resources other nodes could hold."""

    def __init__(self, movable: Movable = Movable.ALL) -> None:
        self.machine = cluster()
        self.lease = Lease()
        self.renewer = LeaseRenewer(self.lease, "a", address="a:7000", new_nonce=lambda: "nonce")
        self.link = SlowLink("a", self.lease, self.renewer)
        self.link.failover.movable = lambda *_: movable
        join = self.renewer.due(100, self.machine.state, up_to_date_at=100, app_responds=True)
        self.renewer.applied_join(join, self.machine.do(join), 100)

    def lose_lease_to_a_renewal_of_3_s(self) -> None:
        renewal = self.renewer.due(100.5, self.machine.state, up_to_date_at=100.5, app_responds=True)
        assert self.renewer.over(102)
        self.renewer.applied_renew(renewal, self.machine.do(renewal), 103.5)

    def expire(self, now: float) -> None:
        self.renewer.lease_ended("a", self.lease.incarnation, now)

    def gives_up(self, now: float, *, delay_s: float) -> bool:
        self.link.update(now, self.machine.state, (), delay_s, backlog_s=0)
        return self.link.is_too_slow


def test_node_without_a_lease_is_late_even_with_no_renewal_in_flight():
    """Only a late node measures its link. One that has given up would otherwise join again on the same slow link."""
    node = Node()
    assert not node.link.is_late(101)

    node.expire(102)

    assert node.link.is_late(103)


@pytest.mark.parametrize(
    ("movable", "delay_s", "gives_up"),
    [(Movable.ALL, 1.2, True), (Movable.SOME, 1.2, False), (Movable.SOME, 1.5, True), (Movable.NONE, 1.5, False)],
)
def test_lost_lease_is_given_up_with_immovable_resources_only_if_every_renewal_is_too_late(movable, delay_s, gives_up):
    node = Node(movable)

    assert node.renewer.over(102)

    assert node.gives_up(102, delay_s=delay_s) == gives_up


@pytest.mark.parametrize(
    ("movable", "delay_s", "gives_up"),
    [(Movable.ALL, 0.9, True), (Movable.ALL, 0.5, False), (Movable.SOME, 1.5, False)],
)
def test_early_closes_end_a_lease_only_if_the_link_explains_them_and_everything_can_move(movable, delay_s, gives_up):
    node = Node(movable)
    assert not node.gives_up(100, delay_s=delay_s)

    node.lease.closed_early_at = 103

    assert node.gives_up(103, delay_s=delay_s) == gives_up


@pytest.mark.parametrize("is_expired", [False, True])
@pytest.mark.parametrize(("delay_s", "gives_up"), [(1.2, False), (2.5, True)])
def test_node_gives_up_only_if_its_link_takes_most_of_the_time_of_a_renewal(delay_s, gives_up, is_expired):
    """Slow commits affect every node, and all of them would give up."""
    node = Node()
    node.lose_lease_to_a_renewal_of_3_s()
    if is_expired:
        node.expire(104)

    assert node.gives_up(104, delay_s=delay_s) == gives_up


@pytest.mark.parametrize("is_expired", [False, True])
def test_node_that_has_given_up_ignores_its_last_renewal_once_it_is_expired(is_expired):
    """That renewal is outdated. The node would join on a link that is still too slow, and get its resources back."""
    node = Node()
    node.lose_lease_to_a_renewal_of_3_s()
    assert node.gives_up(104, delay_s=2.5)
    if is_expired:
        node.expire(105)

    assert node.gives_up(109, delay_s=1.2) == is_expired


# --- whether other nodes could take over -----------------------------------------------------------------------------

KEYS = [("r", 0)]


def test_resource_that_was_just_removed_is_no_reason_to_give_up():
    machine = cluster("a", "b", resources=["r"])
    machine.do(remove("r"))
    machine.release("r")

    assert Failover("a").movable(100, machine.state, KEYS) is Movable.NONE


@pytest.mark.parametrize("is_expired", [False, True])
def test_resource_becomes_movable_when_a_second_node_joins(is_expired):
    """It only stays immovable if another node was running and didn't take it."""
    machine, failover = cluster("a", resources=["r"]), Failover("a")
    failover.record_loss(KEYS)
    if is_expired:
        machine.expire("a")
    assert failover.movable(100, machine.state, ()) is Movable.NONE

    machine.join("b")

    assert failover.movable(102, machine.state, ()) is Movable.ALL


@pytest.mark.parametrize(("limit", "movable"), [(2, Movable.ALL), (1, Movable.NONE)])
def test_resource_that_has_failed_over_is_movable_while_it_fits_on_its_new_holder(limit, movable):
    """It needs no second place there. But a holder above its limit cannot keep it connected."""
    machine, failover = timed_cluster(2), Failover("a")
    machine.do(add("r1", "r2", group="g"))
    failover.record_loss([(id, 0) for id, node in machine.held().items() if node == "a"])

    machine.expire("a")
    machine.limit("g", connections_per_node=limit)

    assert failover.movable(100, machine.state, ()) is movable
