"""The probes of the last remaining node."""

from typing import Any

from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import holding


def test_last_of_three_nodes_stays_live_and_ready_and_reports_no_quorum():
    """Otherwise all replicas would leave the load balancer together."""
    cluster = holding(3)
    assert seen(cluster) == (200, 200, True)

    cluster.kill("a")
    cluster.kill("b")

    for _ in range(5):
        cluster.run(60)
        assert seen(cluster) == (200, 200, False)


def seen(cluster: SimulatedCluster) -> tuple[Any, Any, bool]:
    """Return the status of c's /livez and /readyz, and whether its metrics report quorum."""
    manager = cluster.nodes["c"].manager
    statuses = []
    for path in ("/livez", "/readyz"):
        try:
            manager.probes().answer(path).send(None)
        except StopIteration as end:
            statuses.append(int(end.value.status))
    return statuses[0], statuses[1], manager._reading().has_majority
