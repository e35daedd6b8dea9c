"""What a webhook would lose if it sent a first attempt without a claim, or collected its results; see decision 0016."""

import pytest

from pydrm import Resource
from pydrm.core.state.records import events
from tests.handlers.webhook.moves import row, started

pytestmark = pytest.mark.costly


def roles(cluster):
    """Return the holder of the webhook, and the other two nodes."""
    holder = row(cluster)["holder"]
    return holder, [name for name in "abc" if name != holder]


def publish(cluster, numbers, *, via, gap_s):
    for number in numbers:
        cluster.publish(f"e{number}", via=via)
        cluster.run(gap_s)


def call(cluster, name, function, seconds):
    """Return the result of `await function(drm)` on the node *name*, which has *seconds* for it."""
    node, tasks = cluster.nodes[name], []
    node.host.app.call_soon(lambda: tasks.append(node.host.app.create_task(function(node.manager))))
    cluster.run(seconds)
    return tasks[0].result()


def repeats(cluster):
    return cluster.receiver.arrived.total() - len(cluster.receiver.arrived)


def test_failure_during_a_deploy_keeps_its_delay_and_its_number():
    cluster, attempts = started(answer_after_s=1.0, retry_schedule=[4, 60])
    with cluster:
        holder, others = roles(cluster)
        cluster.receiver_fails()
        publish(cluster, [1], via=others[0], gap_s=0.3)

        cluster.stop(holder)
        cluster.run(3.0)
        assert cluster.receiver.arrived.total() == 1

        cluster.run(5.0)
        assert [attempt.number for attempt in attempts] == [1, 2]


def test_holder_with_slow_commits_repeats_only_what_was_in_flight():
    cluster, _ = started()
    with cluster:
        holder, others = roles(cluster)
        publish(cluster, range(10), via=others[0], gap_s=0.05)
        for other in others:
            cluster.slow(holder, other, 1.0)
        publish(cluster, range(10, 40), via=others[0], gap_s=0.05)

        cluster.kill(holder)
        cluster.run(9.0)

        assert len(cluster.receiver.arrived) == 40
        assert repeats(cluster) <= 2
        assert cluster.receiver.violations == []


def test_crash_does_not_repeat_what_was_delivered_just_before():
    cluster, _ = started()
    with cluster:
        holder, others = roles(cluster)
        publish(cluster, range(10), via=others[0], gap_s=0.05)
        cluster.run(0.05)

        cluster.kill(holder)
        cluster.run(6.0)

        assert (len(cluster.receiver.arrived), repeats(cluster)) == (10, 0)


def test_partitioned_holder_sends_nothing_after_discard_has_returned():
    """The events wait for a rate limit, so they have left the queue already."""
    cluster, _ = started(budget="partner")
    with cluster:
        _, others = roles(cluster)
        call(cluster, others[0], lambda drm: drm.budgets.set("partner", requests_per_second=2), 2.0)
        publish(cluster, range(8), via=others[0], gap_s=0.03)
        cluster.partition(others)
        unsent = [id for id in cluster.published if not cluster.receiver.arrived["hook", id]]

        async def discard(drm):
            return await drm.webhooks.discard("hook", event_ids=unsent, waiting=True), cluster.receiver.arrived.total()

        discarded, arrived = call(cluster, others[0], discard, 8.0)

        assert discarded > 0
        assert cluster.receiver.arrived.total() == arrived


def test_full_store_does_not_count_a_request_in_flight_as_dropped(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 6)
    cluster, _ = started(answer_after_s=1.5)
    with cluster:
        publish(cluster, range(4), via="a", gap_s=0.05)
        cluster.pause_resource("hook", via="a")
        cluster.run(0.1)

        publish(cluster, range(4, 9), via="a", gap_s=0.1)
        cluster.run(3.0)
        cluster.resume_resource("hook", via="a")
        cluster.run(3.0)

        dropped = cluster.nodes["a"].state.event_store.dropped("hook")
        assert dropped > 0
        assert len(cluster.receiver.arrived) + dropped == len(cluster.published) == 9


def test_request_is_not_repeated_if_the_webhook_becomes_at_most_once_during_a_failover():
    cluster, _ = started(answer_after_s=1.0)
    with cluster:
        holder, others = roles(cluster)
        publish(cluster, [1], via=others[0], gap_s=0.3)
        cluster.kill(holder)
        cluster.run(1.0)

        cluster.add(Resource.from_dict(cluster.webhook("hook", once=True).to_dict()), via=others[0])
        cluster.run(8.0)

        assert cluster.receiver.arrived.total() == 1
        assert [one.state for one in cluster.nodes[others[0]].state.event_store.deliveries()] == [
            events.DeliveryState.DEAD
        ]
