"""How many requests a receiver gets at a time, and what they cost, in a simulated cluster."""

import asyncio

import pytest

from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.core.state.records.events import DeliveryState
from pydrm.handlers.http.starts import Starts
from tests.handlers.webhook.moves import move, row, started


def hang(cluster, ids):
    """Make the receiver ignore the events *ids*."""
    sent = cluster.receiver.sent
    cluster.receiver.sent = lambda host, key, promise, answer: sent(
        host, key, promise, (lambda status: None) if key[1] in ids else answer
    )


@pytest.mark.costly
@pytest.mark.parametrize(("every_s", "hanging"), [(0.25, {"e1", "e5", "e9", "e13"}), (10.0, {"e0"})])
def test_hanging_requests_do_not_hold_up_other_events(every_s, hanging):
    """Each event arrives before the next one is published, also while a hanging one is retried."""
    cluster, attempts = started(timeout=max(every_s / 2, 2.1), retry_schedule=[3])
    with cluster:
        hang(cluster, hanging)
        for number in range(max(round(6 / every_s), 2)):
            cluster.publish(f"e{number}", via="a")
            cluster.run(0.25)
            assert cluster.receiver.arrived["hook", f"e{number}"] == 1
            cluster.run(every_s - 0.25)

        assert {one.event_id for one in attempts if one.outcome == "retry"} == hanging


@pytest.mark.costly
def test_receiver_that_never_responds_gets_one_request_at_a_time():
    cluster, attempts = started(timeout=3)
    with cluster:
        cluster.receiver.silent = True
        in_flight = []
        for number in range(14):
            cluster.publish(f"e{number}", via="a")
            cluster.run(1.0)
            in_flight.append(cluster.receiver.arrived.total() - len(attempts))

        assert (max(in_flight[7:]), row(cluster)["state"]) == (1, "retrying")


@pytest.mark.costly
def test_success_shares_an_entry_with_the_next_claim():
    cluster, attempts = started(ordered=True)
    with cluster:
        before = cluster.nodes["a"].applied
        for number in range(40):
            cluster.publish(f"e{number}", via="a")
        cluster.run(2.0)

        assert [one.event_id for one in attempts] == [f"e{number}" for number in range(40)]
        assert cluster.nodes["a"].applied - before < 60
        assert cluster.verify() == []


@pytest.fixture
def late_results(monkeypatch):
    settle = DeliveryAccess.settle

    async def settle_late(*args, **kwargs):
        await asyncio.sleep(0.5)
        await settle(*args, **kwargs)

    monkeypatch.setattr(DeliveryAccess, "settle", settle_late)


@pytest.mark.costly
@pytest.mark.usefixtures("late_results")
def test_ordered_webhook_sends_only_after_the_previous_success_is_committed():
    """Otherwise a crash would repeat the previous event after this one."""
    cluster, _ = started(ordered=True, answer_after_s=0.1)
    with cluster:
        sent, unfinished = cluster.receiver.sent, []

        def record(host, *request):
            unfinished.append((request[0][1], len(cluster.nodes[host.name].state.event_store.deliveries())))
            sent(host, *request)

        cluster.receiver.sent = record
        for number in range(4):
            cluster.publish(f"e{number}", via="a")
        cluster.run(4.0)

        assert unfinished[1:] == [("e1", 3), ("e2", 2), ("e3", 1)]


@pytest.mark.costly
@pytest.mark.usefixtures("late_results")
def test_at_most_once_claims_only_after_the_previous_success_is_committed():
    """A crash turns every claimed delivery into a dead letter."""
    cluster, attempts = started(once=True, ordered=True, answer_after_s=0.1)
    with cluster:
        for number in range(3):
            cluster.publish(f"e{number}", via="a")
        claimed = []
        for _ in range(30):
            cluster.run(0.1)
            deliveries = cluster.nodes["a"].state.event_store.deliveries()
            claimed.append(sum(one.state is DeliveryState.CLAIMED for one in deliveries))

        assert (max(claimed), len(attempts)) == (1, 3)


@pytest.mark.parametrize("once", [False, True])
def test_delivery_that_a_cooldown_stops_after_its_claim_is_sent_later(monkeypatch, once):
    turns = [False, False, True]

    async def turn(self, hold, *, reuses):
        return turns.pop(0)

    monkeypatch.setattr(Starts, "turn", turn)
    cluster, attempts = started(once=once, retry_schedule=[])
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(1.0)

        assert (turns, [one.outcome for one in attempts]) == ([], ["delivered"])
        assert cluster.receiver.arrived == {("hook", "e1"): 1}


@pytest.mark.costly
def test_time_without_a_waiting_delivery_does_not_count_as_failing():
    cluster, attempts = started(retry_schedule=[], disable_after=10)
    with cluster:
        cluster.receiver_fails()
        for id in ("e1", "e2"):
            cluster.publish(id, via="a")
            cluster.run(12.0)

        assert [one.pauses for one in attempts] == [False, False]


@pytest.mark.costly
@pytest.mark.parametrize("once", [False, True])
def test_delivery_that_is_claimed_when_the_webhook_moves_is_left_to_the_next_holder(monkeypatch, once):
    async def turn(self, hold, *, reuses):
        await asyncio.sleep(1.0)
        return True

    monkeypatch.setattr(Starts, "turn", turn)
    cluster, _ = started(once=once)
    with cluster:
        sent, senders = cluster.receiver.sent, []
        cluster.receiver.sent = lambda host, *request: (senders.append(host.name), sent(host, *request))
        cluster.publish("e1", via="a")
        cluster.run(0.5)
        target = move(cluster)
        cluster.run(4.0)

        assert (senders, cluster.nodes["a"].state.event_store.deliveries()) == ([target], [])
