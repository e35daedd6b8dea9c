"""Webhooks that change nodes on purpose, in a simulated cluster."""

import pytest

from pydrm import Elsewhere, Reconnect, Temporary
from tests.handlers.webhook.moves import move, row, started


@pytest.mark.costly
@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("once", [False, True])
def test_release_finishes_requests_in_flight_and_starts_none(once, ordered):
    cluster, attempts = started(once=once, ordered=ordered, answer_after_s=3.0)
    with cluster:
        for id in ("e1", "e2"):
            cluster.publish(id, via="a")
        cluster.run(0.5)
        target = move(cluster)
        cluster.run(0.5)
        cluster.publish("e3", via="a")
        cluster.run(1.0)
        meanwhile = (len(cluster.receiver.arrived), row(cluster)["detail"])
        cluster.run(10.0)

        assert meanwhile == (1 if ordered else 2, "waiting for the delivery to finish")
        assert cluster.receiver.arrived == {("hook", id): 1 for id in ("e1", "e2", "e3")}
        assert [one.outcome for one in attempts] == ["delivered"] * 3
        assert (row(cluster)["holder"], cluster.nodes["a"].state.event_store.deliveries()) == (target, [])
        assert cluster.verify() == []


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.slow
def test_request_that_outlasts_the_release_is_repeated_at_once_if_allowed(once):
    cluster, attempts = started(once=once, answer_after_s=50.0)
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(0.5)
        move(cluster)
        cluster.run(22.0)

        assert cluster.receiver.arrived == {("hook", "e1"): 1 if once else 2}
        assert [(one.outcome, one.origin) for one in attempts] == [("dead_letter" if once else "retry", "unknown")]
        assert len(cluster.nodes["a"].state.event_store.dead) == once


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize(("error", "moves"), [(Elsewhere("not here"), True), (Reconnect("again"), False)])
def test_hook_asks_for_another_node_or_a_restart(error, moves, once):
    nodes = []

    async def sign(request):
        nodes.append(request.hold.node)
        if len(nodes) == 1:
            raise error

    cluster, _ = started(once=once, on_request=sign, retry_schedule=[])
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(3.0)

        assert (len(nodes), nodes[0] != nodes[1]) == (2, moves)
        assert (cluster.receiver.arrived, row(cluster)["state"]) == ({("hook", "e1"): 1}, "open")


@pytest.mark.slow
def test_delay_of_a_hook_is_honoured_on_the_same_node():
    nodes = []

    async def sign(request):
        nodes.append(request.hold.node)
        if len(nodes) == 1:
            raise Temporary("the vault is busy", delay=40)

    cluster, _ = started(on_request=sign)
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(39.0)
        before = len(nodes)
        cluster.run(2.0)

        assert (before, nodes) == (1, [nodes[0]] * 2)


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, -5])
def test_hook_whose_delay_has_passed_is_retried_with_backoff(delay):
    calls = []

    async def sign(request):
        calls.append(request)
        raise Temporary("the vault is busy", delay=delay)

    cluster, _ = started(on_request=sign)
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(3.0)

        assert 2 <= len(calls) <= 10


@pytest.mark.slow
def test_failure_keeps_its_start_and_origin_across_a_move():
    cluster, _ = started(retry_schedule=[30])
    with cluster:
        failing = lambda: cluster.nodes["a"].state.failing.get("hook")  # noqa: E731
        cluster.receiver_fails()
        cluster.publish("e1", via="a")
        cluster.run(2.0)
        before = failing()
        move(cluster)
        cluster.run(15.0)
        after = failing()
        cluster.receiver_works()
        cluster.run(30.0)

        assert (before.fault.origin, after, failing()) == ("third_party", before, None)


@pytest.mark.costly
def test_release_waits_for_the_attempt_hook_but_not_for_an_idle_webhook():
    cluster, attempts = started(hook_takes_s=2.0)
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(0.5)
        target = move(cluster)
        cluster.run(3.0)
        cluster.publish("e2", via="a")
        cluster.run(3.0)
        [handle] = cluster.nodes[target].manager._node.agent._handles.all()

        assert [one.event_id for one in attempts] == ["e1", "e2"]
        assert handle.context.closing.label == ""


@pytest.mark.costly
def test_drop_is_logged_although_no_node_has_a_lease_when_it_is_committed(monkeypatch, caplog):
    monkeypatch.setattr("pydrm.core.state.records.events.EVENTS_MAX", 3)
    cluster, _ = started()
    with cluster:
        cluster.receiver_fails()
        leader = cluster.nodes["a"].manager.status()["leader"]
        others = [name for name in "abc" if name != leader]
        for number in range(3):
            cluster.publish(f"e{number}", via=leader)
        cluster.run(1.0)
        for name in others:
            cluster.kill(name)
        cluster.publish("e3", via=leader)
        cluster.run(10.0)
        assert "store is full" not in caplog.text

        cluster.start(others[0])
        cluster.run(10.0)

        assert caplog.text.count("the event store is full: dropping the oldest deliveries of 'hook' (1 so far)") == 1
