"""Long timers end on time although every node restarts more often than they last."""

from collections.abc import Callable

import pytest

from pydrm import Resource
from pydrm.agent.leader import budgets, published
from pydrm.core.commands.budgets import HoldBack, SetBudget
from pydrm.core.commands.handles import Failure, GiveUp
from pydrm.core.commands.request import Command
from pydrm.core.state.state import State
from pydrm.handlers.webhook import schedule
from pydrm.testing.simulation import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS

LONG_S = 30.0


def state_of(cluster: SimulatedCluster) -> State:
    return next(node.state for node in cluster.nodes.values() if node.state is not None)


def propose(cluster: SimulatedCluster, command: Command) -> None:
    node = cluster.nodes["a"]
    node.host.app.call_soon(lambda: node.host.app.create_task(node.manager._node.engine.propose(command, timeout=5)))
    cluster.run(0.5)


def with_all_timers(monkeypatch: pytest.MonkeyPatch, nodes: int) -> tuple[SimulatedCluster, Callable[[], set[str]]]:
    """Return a cluster with one timer of each kind, and a function that names those which still run."""
    monkeypatch.setattr(published, "PUBLISHED_WINDOW_S", LONG_S)
    monkeypatch.setattr(budgets, "HOUR_S", LONG_S)
    monkeypatch.setattr(schedule, "_DELAYS_S", (0, LONG_S, LONG_S))
    monkeypatch.setattr(schedule, "_JITTER", 0.0)
    cluster = SimulatedCluster(1, nodes=nodes)
    CLUSTERS.append(cluster)
    cluster.run(2.0)
    cluster.add(cluster.webhook("hook", once=False), via="a")
    cluster.add(Resource("broken", kind="held"), via="a")
    cluster.run(1.0)
    state = state_of(cluster)
    for _ in cluster.nodes:
        holder = state.assignments["broken", 0].holder
        failure = Failure("broken", 0, holder.token, "refused")
        propose(cluster, GiveUp(holder.node, holder.incarnation, (failure,), round(LONG_S * 1000)))
    propose(cluster, HoldBack("a", state.nodes["a"].incarnation, "busy", round(LONG_S * 1000)))
    propose(cluster, SetBudget("counted", sessions_per_day=1000))
    hour = state.budgets["counted"].hour
    cluster.add(Resource("session", kind="held", budget="counted"), via="a")
    cluster.receiver_fails()
    cluster.publish("e1", via="a")
    cluster.run(0.5)
    cluster.receiver_works()

    def running() -> set[str]:
        now = state_of(cluster)
        runs = {
            "retry": cluster.receiver.arrived["hook", "e1"] == 1,
            "event id": "e1" in now.event_store.published,
            "quarantine": "broken" in now.quarantined,
            "holdback": "busy" in now.in_cooldown,
            "hour": now.budgets["counted"].hour == hour,
        }
        return {name for name, does in runs.items() if does}

    assert len(running()) == 5
    return cluster, running


def restart(cluster: SimulatedCluster, names: str) -> None:
    """Restart each of *names* in turn, in 4 s each."""
    for name in names:
        cluster.stop(name)
        cluster.run(1.5)
        cluster.start(name)
        cluster.run(2.5)


def test_rolling_restarts_neither_delay_nor_shorten_timers(monkeypatch: pytest.MonkeyPatch):
    """The clock of one node is a day ahead."""
    cluster, running = with_all_timers(monkeypatch, nodes=3)
    cluster.jump_wall("b", 86_400.0)

    restart(cluster, "abcabc")
    shortly_before = running()
    restart(cluster, "abc")

    assert len(shortly_before) == 5
    assert running() == set()


def test_timers_run_while_the_whole_cluster_is_down(monkeypatch: pytest.MonkeyPatch):
    cluster, running = with_all_timers(monkeypatch, nodes=3)
    cluster.run(2.0)
    for name in "abc":
        cluster.kill(name)

    cluster.run(LONG_S)
    for name in "abc":
        cluster.start(name)
    cluster.run(6.0)

    assert running() == set()


def test_clock_set_forward_does_not_expire_timers_on_restart(monkeypatch: pytest.MonkeyPatch):
    cluster, running = with_all_timers(monkeypatch, nodes=1)
    cluster.run(2.0)
    cluster.jump_wall("a", 86_400.0)
    cluster.run(2.0)

    restart(cluster, "a")

    assert len(running()) == 5
