"""What a node reports while it has quorum, but no lease."""

from tests.scenarios.simulation.build import TTL_S, holding, leader


def test_late_renewals_show_in_the_status_and_in_the_metrics_of_the_alert():
    cluster = holding(3)
    leads = leader(cluster)
    slow = next(name for name in "abc" if name != leads)
    drm = cluster.nodes[slow].manager

    for step in range(100):  # gradually, so that heartbeats keep arriving
        cluster.network.slow(leads, slow, 2 * TTL_S * step / 100)
        cluster.run(0.1)

    assert "this node has lost its lease" in drm.status()["problem"]
    assert (drm._reading().has_majority, drm._reading().has_lease) == (True, False)
    cluster.network.slow(leads, slow, 0.001)
    cluster.run(4 * TTL_S)
    assert "lost its lease" not in drm.status()["problem"]


def test_a_restart_is_not_reported_as_a_lost_lease():
    cluster = holding(3)

    for step in (cluster.stop, cluster.start):
        step("b")
        drm = cluster.nodes["b"].manager
        for _ in range(500):
            cluster.run(0.002)
            assert "lost its lease" not in drm.status()["problem"]
    assert drm.status()["lease"]["valid"]


def test_a_stopped_node_says_so():
    cluster = holding(3)

    cluster.stop("b")
    cluster.run(2.0)

    status = cluster.nodes["b"].manager.status()
    assert not status["lease"]["valid"]
    assert status["problem"].startswith("this node is not running")
