"""Losses of messages that random runs rarely reach."""

import pytest

from pydrm import Resource
from pydrm.testing.simulation.feeds import SimulatedFeeds


@pytest.mark.parametrize("is_blocked", [False, True])
def test_queue_behind_an_unsaved_first_checkpoint_is_counted(is_blocked: bool):
    """The next holders start without a position, and save their own before the first one learns of that."""
    with SimulatedFeeds(0, nodes=3, workers=0) as cluster:
        cluster.run(2.0)
        for number in range(12):
            cluster.add(Resource(f"r{number}", kind="feed"), via="b")
        cluster.run(1.0)
        resuming = [one for one in cluster.feeds.open_sessions() if one.options.has_replay]
        isolated = resuming[0].connection.host.name
        cluster.partition([name for name in cluster.nodes if name != isolated])

        for _ in range(60):
            cluster.feeds.burst()
        cluster.run(0.5)
        cluster.block_app(isolated, 6.0 * is_blocked)
        cluster.run(4.0)
        for _ in range(30):
            cluster.feeds.burst()
        cluster.run(1.0)
        cluster.settle()

        assert cluster.verify() == []
        assert any(one.account.counts.dropped_messages for one in resuming)
