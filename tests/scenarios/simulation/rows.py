"""Queries about the resources of a simulated cluster."""

from pydrm.testing.simulation import SimulatedCluster


def details(cluster: SimulatedCluster) -> dict[str, str]:
    manager = cluster.nodes["a"].manager
    assert manager is not None
    return {row["node"]: row["detail"] for row in manager.status()["nodes"] if row["detail"]}


def holder(cluster: SimulatedCluster) -> str:
    state = cluster.nodes["a"].state or cluster.nodes["b"].state
    assert state is not None
    claim = state.assignments["hook", 0].holder
    assert claim is not None
    return claim.node
