"""The digest in `EngineStatus`, which is only computed when it is read."""

from unittest.mock import patch

import pytest

from pydrm import Resource
from pydrm.core.state import state
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.judge import Judge

pytestmark = pytest.mark.costly


def test_status_keeps_the_digest_of_its_own_entry():
    """The nodes agree on it, also after a restart."""
    with SimulatedCluster(1) as cluster:
        cluster.run(2.0)
        taken = []
        for number, step in enumerate([cluster.kill, cluster.start, lambda name: cluster.cordon(name, via="a")]):
            step("b")
            cluster.add(Resource(f"r{number}", kind="held"), via="a")
            for _ in range(10):
                cluster.run(0.2)
                nodes = [node for node in cluster.nodes.values() if node.applied]
                taken += [(node.manager._node.engine.status(), node.state.digest) for node in nodes]

    assert [status.digest for status, _ in taken] == [digest for _, digest in taken]
    assert len({(status.applied, digest) for status, digest in taken}) == len({one.applied for one, _ in taken}) > 10


def test_applying_an_entry_does_not_hash_the_state():
    with patch.object(Judge, "look"), SimulatedCluster(1) as cluster:
        cluster.run(2.0)
        before = cluster.nodes["a"].applied

        with patch.object(state, "blake2b", wraps=state.blake2b) as hashed:
            cluster.add(Resource("r", kind="held"), via="a")
            cluster.run(1.0)

        assert cluster.nodes["a"].applied > before
        assert hashed.call_count == 0
