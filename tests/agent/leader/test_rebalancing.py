"""`RebalanceWatch`: when the leader starts rebalancing."""

from pydrm.agent.leader.rebalancing import RebalanceWatch
from pydrm.core.commands.nodes import Cordon, Even, Trust, Uncordon
from pydrm.core.commands.request import Command
from tests.core.timed_cluster import TimedCluster, timed_cluster

AFTER_S = 60.0


class Leader:
    """A leader that sees a cluster change, and whose commands are applied at once."""

    def __init__(self, built: TimedCluster, even_after_s: float = AFTER_S) -> None:
        self.timed_cluster = built
        self.now = 1000.0
        self.watch = RebalanceWatch(even_after_s)
        self.watch.restored(built.state, self.now)
        apply = built.apply

        def noted(command: Command, *rest: object) -> object:
            outcome = apply(command, *rest)
            for change in outcome.changes:
                self.watch.record(change, self.now)
            return outcome

        built.apply = noted  # type: ignore[method-assign,assignment]

    def pass_time(self, seconds: float) -> list[tuple[float, type[Command]]]:
        """Let time pass; return what was proposed, and after how many seconds."""
        begun, proposed = self.now, []
        while self.now < begun + seconds:
            self.now += 1.0
            for command in self.watch.due(self.now, 0.0, self.timed_cluster.state):
                proposed.append((self.now - begun, type(command)))
                self.timed_cluster.apply(command)
        return proposed


def test_rebalancing_starts_after_a_period_without_joins():
    leader = Leader(timed_cluster(resources=9))
    leader.timed_cluster.restart("a")
    early = leader.pass_time(50.0)
    leader.timed_cluster.restart("b")

    proposed = leader.pass_time(200.0)

    assert early == []
    assert proposed == [(AFTER_S, Even)]
    leader.timed_cluster.settle()
    assert leader.timed_cluster.counts() == [3, 3, 3]


def test_uncordon_delays_rebalancing_like_a_join():
    leader = Leader(timed_cluster(resources=9))
    leader.timed_cluster.apply(Cordon("b", drains=True))
    leader.timed_cluster.settle()
    leader.pass_time(200.0)

    leader.timed_cluster.apply(Uncordon("b"))

    assert leader.pass_time(200.0) == [(AFTER_S, Even)]
    leader.timed_cluster.settle()
    assert leader.timed_cluster.counts() == [3, 3, 3]


def test_repeated_joins_cannot_delay_rebalancing_forever():
    leader = Leader(timed_cluster(resources=9))
    proposed = []

    for _ in range(25):
        leader.timed_cluster.restart("a")
        proposed += leader.pass_time(30.0)

    assert [command for _, command in proposed] == [Even]


def test_a_node_that_crashes_waits_longer_each_time():
    """The delay starts at half the configured time and grows to at most ten times that time."""
    leader = Leader(timed_cluster(resources=9))
    waits = []

    for _ in range(9):
        leader.timed_cluster.start("c")
        leader.timed_cluster.start("c")
        leader.timed_cluster.start("c")
        proposed = leader.pass_time(700.0)
        leader.timed_cluster.wall_ms += 1000  # all of it within ten minutes
        waits.append(next(after_s for after_s, command in proposed if command is Trust))

    assert waits[0] == AFTER_S / 2
    assert waits == sorted(waits)
    assert waits[-1] == 10 * AFTER_S


def test_zero_delay_rebalances_immediately():
    leader = Leader(timed_cluster(resources=9), even_after_s=0.0)

    leader.timed_cluster.start("c")
    leader.timed_cluster.start("c")
    leader.timed_cluster.start("c")

    assert leader.pass_time(1.0) == [(1.0, Trust), (1.0, Even)]


def test_a_follower_proposes_nothing():
    leader = Leader(timed_cluster(resources=9))
    leader.timed_cluster.restart("a")

    assert leader.watch.due(leader.now + 1000.0, None, leader.timed_cluster.state) == []
