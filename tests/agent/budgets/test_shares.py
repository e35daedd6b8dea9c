"""
`Shares`, each node's fraction of a group's rates, which never sum to more than one; and `TokenBucket`, which enforces a
share.
"""

import pytest

from pydrm.agent.budgets.shares import Shares, TokenBucket
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.nodes import Expire
from pydrm.core.commands.request import Command, Request
from pydrm.core.commands.settings import Form
from pydrm.core.machine import Outcome, apply
from pydrm.core.state.state import State
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, cluster, numbered, remove

TTL_S = LEASE_TTL_MS / 1000


def follow(shares: Shares, state: State, outcome: Outcome, now: float) -> None:
    """Update *shares* after each request, as a node's engine does."""
    for change in outcome.changes:
        shares.record(state, change, now)
    shares.update(state, now)


class Replica:
    """One node's state, which lags behind the log."""

    def __init__(self, name: str, log: list[Command]) -> None:
        self.name = name
        self.state = State()
        self.shares = Shares(name)
        self._log = log
        self._applied = 0

    def apply(self, now: float) -> None:
        for command in self._log[self._applied :]:
            outcome = apply(self.state, Request(command))
            follow(self.shares, self.state, outcome, now)
        self._applied = len(self._log)

    def share(self, now: float) -> float:
        return self.shares.of("g", now, TTL_S)


def replicas(*names: str) -> tuple[list[Command], list[Replica]]:
    """Begin a log in which *names* join and group g gets a budget."""
    log: list[Command] = []
    machine = Cluster()
    do = machine.apply

    def note(command: Command, *rest: object) -> object:
        log.append(command)
        return do(command)

    machine.apply = note  # type: ignore[method-assign, assignment]
    machine.apply(Form("orders", VOTERS, LEASE_TTL_MS))
    machine.join(*names)
    log.append(SetBudget("g", connects_per_s=10))
    made = [Replica(name, log) for name in names]
    for replica in made:
        replica.apply(0.0)
    return log, made


def test_shares_are_proportional_to_held_resources() -> None:
    """Two of six resources on this node make a third."""
    log, nodes = replicas("a", "b", "c")
    log.append(add(*numbered(6), group="g"))
    for node in nodes:
        node.apply(10.0)

    assert [node.share(10.0) for node in nodes] == [pytest.approx(1 / 3)] * 3


def test_share_increase_waits_one_lease_ttl_and_decrease_is_immediate() -> None:
    """By then the node that lost this share has either reduced its rate or lost its lease."""
    log, (a, b) = replicas("a", "b")
    log.append(add(*numbered(4), group="g"))
    a.apply(10.0)
    b.apply(10.0)
    log.append(Expire("b", 2, 0))
    a.apply(20.0)

    assert a.share(20.0) == a.share(20.0 + TTL_S - 0.01) == 0.5
    assert a.share(20.0 + TTL_S) == 1.0
    b.apply(20.5)
    assert b.share(20.5) == 0.0


def test_active_shares_never_sum_to_more_than_one_despite_lag() -> None:
    """A node may lag for as long as it can have a lease."""
    log, nodes = replicas("a", "b", "c")
    a, b, _ = nodes
    log.append(add(*numbered(9), group="g"))
    for node in nodes:
        node.apply(10.0)
    # c is cut off, and has a lease until 20 + ttl at the most.
    log.append(Expire("c", 3, 0))
    a.apply(20.0)
    b.apply(20.3)

    for tenths in range(int(10 * TTL_S)):
        assert sum(node.share(20.0 + tenths / 10) for node in nodes) <= 1.0 + 1e-9
    assert a.share(20.0 + TTL_S) > 1 / 3


def test_the_first_node_of_a_group_need_not_wait() -> None:
    """No other node can be using any of the rate."""
    log, (a, _) = replicas("a", "b")
    log.append(add(*numbered(2), group="g"))
    a.apply(10.0)

    assert a.share(10.0) == 0.5


def test_the_share_of_a_resource_that_was_removed_and_added_again_is_not_used_at_once() -> None:
    """The former holder may have applied neither change."""
    log, (a, b) = replicas("a", "b")
    log.append(add("r", group="g"))
    a.apply(10.0)
    b.apply(10.0)
    holder, other = (a, b) if a.state.assignments["r", 0].holder.node == "a" else (b, a)
    log += [Expire(holder.name, 1 if holder is a else 2, 0), remove("r")]
    other.apply(20.0)
    log.append(add("r", group="g"))
    other.apply(20.1)

    assert other.share(20.1) == 0.0
    assert other.share(20.0 + TTL_S) == 1.0


def test_new_budget_starts_with_a_zero_share() -> None:
    """Earlier shares are unknown. Each node's `TokenBucket` allows one immediate request."""
    machine = cluster("a", resources=numbered(2), group="g")
    shares = Shares("a")
    outcome = machine.apply(SetBudget("g", connects_per_s=10))
    follow(shares, machine.state, outcome, 10.0)

    assert shares.of("g", 10.0, TTL_S) == 0.0
    assert shares.of("g", 10.0 + TTL_S, TTL_S) == 1.0


def test_share_starts_at_zero_after_a_snapshot() -> None:
    """It has not seen the changes before."""
    machine = cluster("a", resources=numbered(2), group="g")
    machine.limit("g", connects_per_s=10)
    shares = Shares("a")
    shares.restored(machine.state, 10.0)

    assert shares.of("g", 10.0, TTL_S) == 0.0
    assert shares.of("g", 10.0 + TTL_S, TTL_S) == 1.0


def test_growing_group_gives_every_node_a_share_with_bounded_memory() -> None:
    """A thousand changes within one lease_ttl take some dozens of steps."""
    log, (a, b) = replicas("a", "b")
    log.append(add(*numbered(400), group="g"))
    for node in (a, b):
        node.apply(10.0)
    log.append(Expire("b", 2, 0))
    for tick in range(1000):
        log.append(add(f"more-{tick}", group="g"))
        a.apply(20.0 + tick * TTL_S / 500)

    assert a.share(20.0 + 2 * TTL_S) == 1.0
    assert len(a.shares._steps["g"]) < 60


def test_groups_without_a_budget_are_not_tracked() -> None:
    """There may be a group for each of ten thousand hosts."""
    machine = cluster("a")
    shares = Shares("a")
    outcome = machine.apply(add(*numbered(10), group="g"))
    follow(shares, machine.state, outcome, 10.0)

    assert shares._steps == {}
    assert machine.state.index.touched == {}


# --- Allowance --------------------------------------------------------------------------------------------------------


def test_token_bucket_allows_one_immediately_then_follows_its_rate() -> None:
    """It never allows a burst of two, however long it was idle."""
    allowance = TokenBucket()
    assert allowance.wait_s(100.0, 10.0) == 0.0
    allowance.take()
    assert allowance.wait_s(100.0, 10.0) == pytest.approx(0.1)
    assert allowance.wait_s(900.0, 10.0) == 0.0
    allowance.take()
    assert allowance.wait_s(900.0, 10.0) == pytest.approx(0.1)


def test_token_bucket_with_zero_rate_allows_only_one() -> None:
    """Until this node has a share."""
    allowance = TokenBucket()
    allowance.wait_s(100.0, 0.0)
    allowance.take()

    assert allowance.wait_s(200.0, 0.0) == float("inf")
    assert allowance.wait_s(200.1, 10.0) == 0.0
