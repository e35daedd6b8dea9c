"""Identical replicas whose states differ."""

from __future__ import annotations

import pytest

from pydrm import Resource
from pydrm.testing.simulation.replicas import SimulatedReplicas


@pytest.mark.plants_bug
@pytest.mark.parametrize(("wrong", "discarded"), [(1, 1), (2, 0)], ids=["outvoted", "no majority"])
def test_only_an_outvoted_replica_discards_its_directory(monkeypatch: pytest.MonkeyPatch, wrong: int, discarded: int):
    monkeypatch.setattr("pydrm.engine.membership.divergence.DIGEST_INTERVAL", 16)
    with SimulatedReplicas(1, directories=True) as cluster:
        cluster.restart_after_s = 1.0
        cluster.run(8.0)
        cluster.add(Resource("kept", kind="held"), via="p1")
        cluster.run(1.0)
        cluster.operates = False
        for number, node in enumerate(list(cluster.nodes.values())[:wrong], 1):
            node.state.audit.digest += number
        cluster.run(20.0)

        assert any("cannot trust its state" in line for line in cluster.trace)
        assert sum("discarded an intact directory" in one for one in cluster.verify()) == discarded
        assert [list(node.state.records) for node in cluster.nodes.values()] == [["kept"]] * 3
        assert len({node.state.audit.digest for node in cluster.nodes.values()}) == 1
