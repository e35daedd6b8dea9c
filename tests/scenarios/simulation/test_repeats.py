"""The judge's limit on the repeats of "at_least_once"."""

import asyncio

import pytest

from pydrm.agent.events.deliveries import DeliveryAccess
from pydrm.core.commands.event_store import Verdict
from pydrm.handlers.webhook.dispatcher import Dispatcher
from tests.handlers.webhook.moves import move, row, started
from tests.scenarios.simulation.plants import first_attempts_are_sent_twice, successes_are_collected

pytestmark = pytest.mark.costly


def objections(cluster):
    return [line.partition(", although ")[2].partition(" the request")[0] for line in cluster.receiver.violations]


def test_second_request_of_one_attempt_is_a_violation(monkeypatch):
    first_attempts_are_sent_twice(monkeypatch)
    cluster, _ = started()
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(0.5)

        [violation] = cluster.verify()
        assert "e1 is sent to hook again, although the same holder has sent it" in violation


def test_retry_of_a_success_is_a_violation(monkeypatch):
    settle = DeliveryAccess.settle

    async def forget_first_success(self, event, attempt, verdict, **options):
        await settle(self, event, attempt, Verdict.AGAIN if attempt == 1 else verdict, **options)

    monkeypatch.setattr(DeliveryAccess, "settle", forget_first_success)
    cluster, _ = started()
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(0.5)

        assert objections(cluster) == ["no fault has met"]


def test_release_that_abandons_a_request_is_a_violation(monkeypatch):
    async def abandon(self):
        raise asyncio.CancelledError

    monkeypatch.setattr(Dispatcher, "_finish", abandon)
    cluster, _ = started(answer_after_s=1.0)
    with cluster:
        cluster.publish("e1", via="a")
        cluster.run(0.05)
        move(cluster)
        cluster.run(1.0)

        assert objections(cluster) == ["no fault has met"]


def test_crash_excuses_only_the_requests_in_flight(monkeypatch):
    successes_are_collected(monkeypatch)
    cluster, _ = started()
    with cluster:
        for number in range(6):
            cluster.publish(f"e{number}", via="a")
            cluster.run(0.07)
        cluster.kill(row(cluster)["holder"])
        cluster.run(6.0)

        assert set(cluster.receiver.arrived.values()) == {2}
        assert sorted(line.split()[1] for line in cluster.receiver.violations) == ["e0", "e1", "e2", "e3"]


def test_id_that_is_published_again_may_be_sent_again():
    cluster, _ = started()
    with cluster:
        node = cluster.nodes["a"]
        for _ in range(2):
            again = node.manager.publish("orders.new", {}, event_id="e1", to="hook")
            node.host.app.call_soon(node.host.app.create_task, again)
            cluster.run(0.3)

        assert (cluster.receiver.arrived["hook", "e1"], cluster.verify()) == (2, [])
