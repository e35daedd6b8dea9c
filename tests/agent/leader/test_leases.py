"""
`LeaseWatch`: when a lease may be ended, on the clock of the node that counts. Times are in virtual seconds.

All leases here last 2 s, so a new leader waits 0.5 s.
"""

import math

from pydrm.agent.leader.leases import LeaseWatch
from pydrm.core.commands.nodes import Expire
from pydrm.core.commands.request import Command
from pydrm.core.state.changes import NodeChanged
from tests.core.build import cluster, join, renew

LONG_AGO = 0.0


class Watched:
    """A watch on nodes a, b and c, which have joined at 100."""

    def __init__(self) -> None:
        self.watch = LeaseWatch()
        self.cluster = cluster()
        for name in "abc":
            self.apply(join(name, nonce=f"boot-{name}"), 100.0)

    def apply(self, command: Command, now: float) -> None:
        for change in self.cluster.apply(command).changes:
            self.watch.record(change, now)

    def renew(self, name: str, now: float) -> None:
        node = self.cluster.state.nodes[name]
        self.apply(renew(name, incarnation=node.incarnation, count=node.count + 1), now)

    def due(self, now: float, *, leads_since: float | None = LONG_AGO) -> list[Expire]:
        return self.watch.due(now, leads_since)


def test_lease_is_due_one_ttl_after_its_last_renewal_was_applied():
    """Not earlier, and not at that very moment."""
    it = Watched()
    it.renew("a", 101.0)
    it.renew("b", 101.5)

    assert it.due(102.0) == []
    assert it.due(102.1) == [Expire("c", 3, 0)]
    assert it.due(103.0) == [Expire("c", 3, 0)]
    assert it.due(103.4) == [Expire("a", 1, 1)]
    assert it.due(103.6) == [Expire("b", 2, 1), Expire("c", 3, 0)]


def test_a_lease_that_was_renewed_is_not_due():
    """Each renewal counts from when this node applied it."""
    it = Watched()
    for now in (101.0, 102.5, 104.0):
        for name in "abc":
            it.renew(name, now)
        assert it.due(now + 1.4) == []


def test_only_the_leader_ends_leases():
    """Followers track leases too, so that the next leader need not restart the timers."""
    it = Watched()

    assert it.due(110.0, leads_since=None) == []
    assert len(it.due(110.0)) == 3


def test_a_new_leader_waits_so_that_the_living_can_renew_with_it():
    """For a fifth of the lease and a little more."""
    it = Watched()

    assert it.due(110.49, leads_since=110.0) == []
    it.renew("a", 110.3)
    assert it.due(110.5, leads_since=110.0) == [Expire("b", 2, 0), Expire("c", 3, 0)]


def test_expiry_is_retried_until_applied():
    """A proposal may get lost."""
    it = Watched()
    it.renew("b", 102.0)
    it.renew("c", 102.0)
    at = [tenth / 10 for tenth in range(1021, 1039) if it.due(tenth / 10)]
    it.apply(Expire("a", 1, 0), 103.85)

    assert at == [102.1, 102.6, 103.1, 103.6]
    assert it.due(103.95) == []


def test_only_renewals_extend_a_lease():
    """For example the beginning of a drain."""
    it = Watched()
    it.cluster.drain("a")
    for name in "bc":
        it.renew(name, 101.9)
    it.apply(renew("a", incarnation=1, count=0), 101.9)

    assert it.due(102.1) == [Expire("a", 1, 0)]


def test_drain_does_not_extend_a_lease():
    """Its change has the node's record with the same count."""
    it = Watched()
    for change in it.cluster.drain("a").changes:
        it.watch.record(change, 101.9)

    assert it.due(102.1) == [Expire("a", 1, 0), Expire("b", 2, 0), Expire("c", 3, 0)]


def test_new_incarnation_restarts_the_timer():
    """Its Join counts as renewal 0."""
    it = Watched()
    it.apply(Expire("a", 1, 0), 103.0)
    it.apply(join("a", nonce="again", replaces=1), 104.0)

    assert [expire for expire in it.due(105.9) if expire.node == "a"] == []
    assert it.due(106.1)[-1] == Expire("a", 4, 0)


def test_renewal_carries_its_own_ttl():
    """Holder and voters use the ttl of the same renewal."""
    it = Watched()
    it.apply(renew("a", incarnation=1, count=1, ttl_ms=10_000), 100.0)

    assert [expire.node for expire in it.due(103.0)] == ["b", "c"]
    assert it.due(109.9)[:1] == [Expire("b", 2, 0)]
    assert Expire("a", 1, 1) in it.due(110.1)


def test_a_replayed_renewal_counts_from_the_replay():
    """Its age at the start of this process is unknown, so it counts as new."""
    it = Watched()
    replayed = LeaseWatch()
    for node in it.cluster.state.nodes.values():
        replayed.record(NodeChanged(node), 500.0)

    assert replayed.due(502.0, LONG_AGO) == []
    assert len(replayed.due(502.1, LONG_AGO)) == 3


def test_next_check_is_at_the_earliest_possible_expiry():
    """Renewals postpone the next check when it runs; a new node can bring it forward."""
    it = Watched()
    assert it.watch.next_at == 102.0
    for name in "abc":
        it.renew(name, 101.5)
    assert it.watch.next_at <= 103.5
    assert it.due(102.1) == []
    assert it.watch.next_at == 103.5

    it.apply(join("d", nonce="boot-d"), 103.0)
    assert it.watch.next_at == 103.5
    assert [expire.node for expire in it.due(103.6)] == ["a", "b", "c"]
    # They are not ended yet, and may have to be said again.
    assert it.watch.next_at == 103.5
    for expire in it.due(105.1):
        it.apply(expire, 105.1)
    assert it.due(105.2) == []
    assert it.watch.next_at == math.inf
