"""An app that doesn't configure logging only shows warnings, so a wait that begins with one also ends with one."""

import logging

import pytest

from pydrm.manager.lifecycle.node import PROGRESS_S, RunningNode
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.kubernetes import SimulatedKubernetes
from tests.scenarios.simulation.build import TTL_S, holding


def warned(caplog: pytest.LogCaptureFixture, node: str = "") -> list[str]:
    """Return the event names of the warnings and errors, optionally of one *node*."""
    records = [one for one in caplog.records if one.levelno >= logging.WARNING]
    return [one.event_name for one in records if getattr(one, "node", "").startswith(node)]


def test_ordinary_start_and_restart_log_no_warning(caplog):
    cluster = holding(3)
    cluster.run(PROGRESS_S)
    cluster.stop("c")
    cluster.run(1.0)
    cluster.start("c")
    cluster.run(PROGRESS_S + 1)

    assert warned(caplog) == []


def test_wait_to_join_ends_with_the_join(caplog):
    with SimulatedCluster(1) as cluster:
        cluster.partition(["a"], ["b", "c"])
        cluster.run(2 * PROGRESS_S + 1)
        assert warned(caplog, "a") == ["node.joining"]

        cluster.heal()
        cluster.run(2 * PROGRESS_S)

        assert [warned(caplog, name) for name in "abc"] == [["node.joining", "node.joined"]] * 3


def test_wait_for_readiness_ends_once(caplog, monkeypatch):
    with SimulatedCluster(1, nodes=1) as cluster:
        with monkeypatch.context() as patched:
            patched.setattr(RunningNode, "delays_rollout", lambda node: "this voter is not connected to c yet")
            cluster.run(2 * PROGRESS_S + 1)
        assert warned(caplog) == ["node.joining"]

        cluster.run(2 * PROGRESS_S)

        assert warned(caplog) == ["node.joining", "node.joined"]


def test_stopping_node_does_not_log_that_it_is_ready(caplog, monkeypatch):
    with SimulatedCluster(1, nodes=1) as cluster:
        monkeypatch.setattr(RunningNode, "delays_rollout", lambda node: "" if node.is_leaving else "not connected")
        monkeypatch.setattr(RunningNode, "_leave", lambda node: node._clock.sleep(2 * PROGRESS_S))
        cluster.run(2 * PROGRESS_S + 1)

        cluster.stop("a")
        cluster.run(3 * PROGRESS_S)

        assert warned(caplog) == ["node.joining"]


@pytest.mark.parametrize("count", [0, 3])
def test_return_of_a_lease_is_a_warning_only_if_its_loss_was(caplog, count):
    cluster = holding(count)

    for _ in range(2):
        cluster.partition(["c"], ["a", "b"])
        cluster.run(3 * TTL_S)
        cluster.heal()
        cluster.run(3 * TTL_S)

    assert warned(caplog, "c") == (["node.fenced", "node.joined"] * 2 if count else [])


def test_first_start_with_pod_selector_ends_with_quorum(caplog):
    with SimulatedKubernetes(1) as cluster:
        cluster.settle()
        cluster.run(2 * PROGRESS_S)

        assert "cluster.pods" in warned(caplog)
        assert [warned(caplog, name).count("quorum.restored") for name in cluster.running()] == [1, 1, 1]
        assert warned(caplog)[-1] in ("quorum.restored", "node.joined")
