"""Links are judged by the newest list of voters that a node's log proves."""

import logging

from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.disk import SimDisk


def test_replaced_voter_is_not_reported_during_log_replay(monkeypatch, caplog):
    monkeypatch.setattr(SimDisk, "log_bytes", 1_000_000)
    with SimulatedCluster(1) as cluster:
        cluster.run(15)
        cluster.wipe("c")
        cluster.settle()
        for name in "abc":
            cluster.kill(name)
        caplog.clear()

        with caplog.at_level(logging.WARNING):
            for name in "ac":
                cluster.start(name)
                cluster.starve(name, 3.0, 0.005)
            cluster.run(3.0)
            cluster.settle()

        assert [message for message in caplog.messages if "nodes replace" in message] == []
        assert cluster.verify() == []
