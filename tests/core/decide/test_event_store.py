"""The event store: which subscriptions get an event, which node may deliver it, and what happens if that node dies."""

import gc
import time

import pytest
from msgspec.structs import replace

from pydrm.core.commands.event_store import (
    Claim,
    ClaimDeliveries,
    ForgetPublished,
    Publish,
    Publisher,
    ReplayDeliveries,
    SettleDeliveries,
    Settlement,
    Verdict,
)
from pydrm.core.commands.resources import AddResources, PauseResources, Place, RemoveResources
from pydrm.core.decide.event_store import BEHIND, UNKNOWN
from pydrm.core.decide.placement.placement import unfinished
from pydrm.core.state.records import events
from pydrm.core.state.records.assignments import Phase
from pydrm.core.state.records.events import PAYLOAD_BYTES_MAX, Delivery, DeliveryState
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import Cluster, calls, cluster, define, numbered, through_bytes
from tests.core.decide.events import claim, delivery, newest, publish, settle, subscribe
from tests.core.timed_cluster import timed_cluster


def cluster_with(*names: str, nodes: str = "ab", checked: bool = True) -> Cluster:
    machine = cluster(*nodes, checked=checked)
    subscribe(machine, *names)
    return machine


# --- publishing ------------------------------------------------------------------------------------------------------


def test_event_goes_to_subscriptions_matching_at_publish_time() -> None:
    """A later subscription gets only later events."""
    machine = cluster_with("r", "s")
    subscribe(machine, "t", topics=("b",))

    assert publish(machine) == Done(created=2)
    subscribe(machine, "u")

    assert sorted(d.resource for d in machine.state.event_store.deliveries()) == ["r", "s"]
    assert delivery(machine, "r") == Delivery("r", newest(machine))


def test_an_event_that_matches_no_subscription_is_not_kept() -> None:
    """Its id is kept, so that it is not published again for a later subscription."""
    machine = cluster_with()
    assert publish(machine) == Done()
    subscribe(machine, "r")

    assert publish(machine) == Done(unchanged=1)
    assert len(machine.state.event_store.events) == 0


def test_an_id_is_published_once() -> None:
    """The second publish returns the same result and does nothing."""
    machine = cluster_with("r")
    publish(machine)
    digest = machine.digest

    assert publish(machine, payload=b"other") == Done(created=1, unchanged=1)
    assert machine.digest == digest


def test_oldest_ids_are_evicted_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """The window is bounded by count."""
    monkeypatch.setattr(events, "PUBLISHED_MAX", 3)
    machine = cluster_with("r")
    for number in range(5):
        publish(machine, f"e{number}")

    assert list(machine.state.event_store.published) == ["e2", "e3", "e4"]
    assert publish(machine, "e0") == Done(created=1)


def test_expired_ids_are_forgotten_up_to_a_number() -> None:
    """The window is bounded by age. The proposer names the newest number that is too old."""
    machine = cluster_with("r")
    for id in ("e1", "e2", "e3"):
        publish(machine, id)
    through = machine.state.event_store.published["e2"].number

    assert machine.do(ForgetPublished(through)) == Done(removed=2)
    assert list(machine.state.event_store.published) == ["e3"]
    again = machine.do(ForgetPublished(through))
    assert isinstance(again, Rejected) and again.reason is Reason.STALE


def test_publish_with_a_stale_token_is_rejected() -> None:
    """A handler that was frozen must not publish again what its successor has published."""
    machine = cluster_with("r", "feed")
    old = machine.claim("feed")
    machine.expire(old.node)
    new = machine.claim("feed")

    late = publish(machine, "late", by=Publisher("feed", 0, old.token))
    assert isinstance(late, Rejected) and late.reason is Reason.STALE
    assert publish(machine, "now", by=Publisher("feed", 0, new.token)) == Done(created=2)


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ({"payload": bytes(PAYLOAD_BYTES_MAX + 1)}, "the payload has"),
        ({"topic": "a..b"}, "the topic"),
        ({"topic": "a.*"}, "the topic"),
        ({"id": ""}, "an event's id"),
        ({"id": "x" * 129}, "an event's id"),
    ],
)
def test_an_invalid_event_is_refused(more: dict[str, object], words: str) -> None:
    """The proposer validates first; this check covers other senders."""
    machine = cluster_with("r")
    rejected = publish(machine, **more)  # type: ignore[arg-type]

    assert isinstance(rejected, Rejected) and rejected.reason is Reason.INVALID
    assert words in rejected.detail


def test_an_event_for_too_many_subscriptions_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """It becomes a record for each of them, in one step."""
    monkeypatch.setattr(events, "FANOUT_MAX", 2)
    monkeypatch.setattr(events, "FANOUT_HARD_MAX", 2)
    machine = cluster_with("r", "s", "t")

    rejected = publish(machine)
    assert isinstance(rejected, Rejected) and rejected.reason is Reason.INVALID
    assert rejected.detail == "more subscriptions want a.b than one event may be for: 2"


# --- claims and results ----------------------------------------------------------------------------------------------


def test_event_is_kept_until_its_last_delivery_finishes() -> None:
    """It is stored once, however many subscriptions match."""
    machine = cluster_with("r", "s")
    publish(machine)
    assert claim(machine, "r") and claim(machine, "s")
    settle(machine, Verdict.DELIVERED, "r")
    assert len(machine.state.event_store.events) == 1

    settle(machine, Verdict.DELIVERED, "s")
    assert len(machine.state.event_store.events) == machine.state.event_store.payload_bytes == 0
    assert machine.state.event_store.by_subscription.groups == {}


def test_only_the_holder_may_claim() -> None:
    """The token, incarnation and attempt number must all match."""
    machine = cluster_with("r")
    publish(machine)
    holder = machine.claim("r")
    other = "b" if holder.node == "a" else "a"

    assert not claim(machine, holder=replace(holder, token=holder.token - 1))
    assert not claim(machine, holder=replace(holder, node=other, incarnation=machine.incarnation(other)))
    wrong = Claim("r", 0, holder.token, newest(machine), attempt=2)
    machine.do(ClaimDeliveries(holder.node, holder.incarnation, (wrong,)))
    assert delivery(machine).state is DeliveryState.DUE
    assert claim(machine)


def test_only_one_claim_per_attempt_is_granted() -> None:
    """A claim that is repeated must not look like another one."""
    machine = cluster_with("r")
    publish(machine)
    holder = machine.claim("r")
    one = ClaimDeliveries(holder.node, holder.incarnation, (Claim("r", 0, holder.token, newest(machine), 1),))

    assert machine.apply(one).changes != ()
    assert machine.apply(one).changes == ()


def test_releasing_holder_cannot_claim() -> None:
    """It may still settle the deliveries that it has claimed."""
    machine = cluster_with("r")
    publish(machine, "e1")
    assert claim(machine)
    first = newest(machine)
    publish(machine, "e2")
    holder = machine.claim("r")
    machine.drain(holder.node)
    assert machine.phase("r") is Phase.RELEASING

    assert not claim(machine, holder=holder)
    settle(machine, Verdict.DELIVERED, holder=holder, event=first)
    assert machine.state.event_store.delivery("r", first) is None


def test_unsettled_claim_is_retried_by_the_next_holder() -> None:
    """At least once: it is not known whether the receiver got the first one, so it is sent again, under the same id."""
    machine = cluster_with("r")
    publish(machine)
    claim(machine)
    machine.expire(machine.holder("r"))

    assert claim(machine)
    assert (delivery(machine).attempt, delivery(machine).node) == (2, machine.holder("r"))


@pytest.mark.parametrize("said_by", ["the first", "the second"])
def test_unsettled_claim_is_not_retried_for_at_most_once_delivery(said_by: str) -> None:
    """At most once: it is reported as unknown, and never sent again."""
    machine = cluster_with("r")
    publish(machine)
    claim(machine, once=said_by == "the first")
    machine.expire(machine.holder("r"))

    assert not claim(machine, once=said_by == "the second")
    assert (delivery(machine).state, delivery(machine).reason) == (DeliveryState.DEAD, UNKNOWN)


def test_claims_from_an_earlier_run_of_the_same_holder_count_as_unsettled() -> None:
    """A handler that failed does not know what it had sent."""
    machine = cluster_with("r", "s")
    publish(machine)
    claim(machine, "r")
    claim(machine, "s", once=True)

    assert claim(machine, "r")
    assert not claim(machine, "s")
    assert delivery(machine, "s").state is DeliveryState.DEAD


def test_with_overlap_a_delivery_is_claimed_by_only_one_holder() -> None:
    """Both nodes hold it and are delivering."""
    machine = cluster("a")
    subscribe(machine, "r", "s", overlap=True)
    publish(machine)
    for name in ("r", "s"):
        claim(machine, name)
    machine.join("b")
    moving = next(name for name in ("r", "s") if machine.assignment(name).target is not None)

    assert not claim(machine, moving, holder=machine.target(moving))
    settle(machine, Verdict.AGAIN, moving)
    assert claim(machine, moving, holder=machine.target(moving))


def test_a_result_counts_after_its_node_has_released_the_subscription() -> None:
    """Only that node knows the result, unless another one has claimed the delivery meanwhile."""
    machine = cluster_with("r")
    publish(machine, "e1")
    claim(machine)
    first = newest(machine)
    publish(machine, "e2")
    claim(machine)
    holder = machine.claim("r")
    machine.drain(holder.node)
    machine.release("r")
    assert machine.holder("r") != holder.node

    assert claim(machine)
    settle(machine, Verdict.DELIVERED, holder=holder, event=first)
    settle(machine, Verdict.DELIVERED, holder=holder)

    assert machine.state.event_store.delivery("r", first) is None
    assert delivery(machine).state is DeliveryState.CLAIMED


def test_dead_incarnation_cannot_settle_deliveries() -> None:
    """Its claimed deliveries are for its successor."""
    machine = cluster_with("r")
    publish(machine)
    claim(machine)
    holder = machine.claim("r")
    machine.expire(holder.node)

    assert isinstance(settle(machine, Verdict.DELIVERED, holder=holder), Rejected)
    assert isinstance(machine.do(ClaimDeliveries(holder.node, holder.incarnation, ())), Rejected)
    assert delivery(machine).state is DeliveryState.CLAIMED


def test_a_delivery_that_failed_is_due_again_after_a_delay() -> None:
    """The delay is in the record; each node counts it from when it applied that."""
    machine = cluster_with("r")
    publish(machine)
    claim(machine)
    settle(machine, Verdict.AGAIN, delay_ms=5000)

    due = delivery(machine)
    assert (due.state, due.delay_ms, due.attempt, due.reason) == (DeliveryState.DUE, 5000, 1, "why")


# --- the dead --------------------------------------------------------------------------------------------------------


def test_dead_letters_are_kept_and_can_be_replayed() -> None:
    """The retry count is reset, but attempt numbers continue."""
    machine = cluster_with("r")
    publish(machine)
    claim(machine)
    settle(machine, Verdict.DEAD)
    key = ("r", newest(machine))
    assert list(machine.state.event_store.dead.values()) == [key]

    assert machine.do(ReplayDeliveries((key, ("r", 9999)))) == Done(updated=1)
    due = delivery(machine)
    assert (due.state, due.attempt, due.series) == (DeliveryState.DUE, 1, 1)
    assert machine.do(ReplayDeliveries((key,))) == Done()


def test_newest_dead_letters_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """Events are dropped together with their dead letters."""
    monkeypatch.setattr(events, "DEAD_MAX", 2)
    machine = cluster_with("r")
    for number in range(4):
        publish(machine, f"e{number}")
        claim(machine)
        settle(machine, Verdict.DEAD)

    kept = [machine.state.event_store.events[event].id for _, event in machine.state.event_store.dead.values()]
    assert kept == ["e2", "e3"]
    assert len(machine.state.event_store.events) == 2


@pytest.mark.parametrize(
    ("limit", "value"), [("EVENTS_MAX", 2), ("DELIVERIES_MAX", 2), ("PAYLOADS_BYTES_MAX", 2 * len(b"{}"))]
)
def test_full_event_store_rejects_and_names_the_limit(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    """Only dead letters are dropped to make room."""
    monkeypatch.setattr(events, limit, value)
    machine = cluster_with("r")
    publish(machine, "e1")
    first = newest(machine)
    publish(machine, "e2")

    full = publish(machine, "e3")
    assert isinstance(full, Rejected) and full.reason is Reason.FULL
    assert "the ledger is full" in full.detail
    claim(machine, event=first)
    settle(machine, Verdict.DEAD, event=first)
    assert publish(machine, "e3") == Done(created=1)
    assert machine.state.event_store.delivery("r", first) is None


def test_one_receiver_that_is_down_does_not_stop_events_for_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Deliveries beyond its quota are dead-lettered immediately and can be replayed."""
    monkeypatch.setattr(events, "BACKLOG_MAX", 1)
    machine = cluster_with("r", "s")
    publish(machine, "e1")
    claim(machine, "s")
    settle(machine, Verdict.DELIVERED, "s")

    assert publish(machine, "e2") == Done(created=2)
    assert (delivery(machine, "r").state, delivery(machine, "r").reason) == (DeliveryState.DEAD, BEHIND)
    assert delivery(machine, "s").state is DeliveryState.DUE


# --- subscriptions that end ------------------------------------------------------------------------------------------


def test_removing_a_subscription_drops_deliveries_now_and_events_later() -> None:
    """Events are removed in batches of a few hundred, so that no step takes long."""
    machine = cluster_with("r", "s", checked=False)
    for number in range(1200):
        publish(machine, f"e{number}")
    machine.do(RemoveResources(("r",)))

    assert machine.state.event_store.of("r") == []
    assert len(machine.state.event_store.of("s")) == len(machine.state.event_store.events) == 1200
    machine.do(RemoveResources(("s",)))
    steps = 0
    while unfinished(machine.state):
        machine.do(Place())
        steps += 1
    assert steps > 3
    assert len(machine.state.event_store.events) == len(machine.state.event_store.cleanups) == 0


def test_a_subscription_that_is_being_removed_gets_events_only_if_it_was_added_again() -> None:
    """Those events are for the new one. The deliveries of the old one are gone."""
    machine = cluster_with("r")
    publish(machine, "e1")
    machine.do(RemoveResources(("r",)))
    assert machine.phase("r") is Phase.REMOVING
    assert publish(machine, "e2") == Done()

    subscribe(machine, "r")
    assert publish(machine, "e3") == Done(created=1)
    assert not claim(machine)
    machine.settle()

    assert [machine.state.event_store.events[d.event].id for d in machine.state.event_store.of("r")] == ["e3"]
    assert claim(machine)


def test_a_resource_that_no_longer_subscribes_has_no_deliveries() -> None:
    """A definition without topics took its place."""
    machine = cluster_with("r")
    publish(machine)
    machine.apply(AddResources((define("r"),)))

    assert machine.state.event_store.of("r") == []
    assert publish(machine, "e2") == Done()


def test_new_topics_count_for_events_that_are_published_from_then_on() -> None:
    """Deliveries of earlier events stay due."""
    machine = cluster_with("r")
    publish(machine, "e1", topic="a.b")
    subscribe(machine, "r", topics=("c",))

    assert publish(machine, "e2", topic="a.b") == Done()
    assert publish(machine, "e3", topic="c") == Done(created=1)
    assert len(machine.state.event_store.of("r")) == 2


def test_a_paused_subscription_keeps_its_deliveries() -> None:
    """They are sent once it is resumed."""
    machine = cluster_with("r")
    machine.do(PauseResources(("r",), "maintenance"))
    machine.settle()

    assert publish(machine) == Done(created=1)
    assert delivery(machine).state is DeliveryState.DUE


def test_event_store_survives_a_snapshot() -> None:
    """Includes all records and derived values."""
    machine = cluster_with("r", "s", "t")
    for number in range(6):
        publish(machine, f"e{number}", payload=bytes(100_000))
    numbers = sorted(machine.state.event_store.events)
    for event, verdict in zip(numbers, (Verdict.DEAD, Verdict.AGAIN, Verdict.DELIVERED), strict=False):
        claim(machine, "s", event=event)
        settle(machine, verdict, "s", event=event)
    claim(machine, "s", event=numbers[4])
    machine.do(RemoveResources(("r",)))

    restored = through_bytes(machine.state)

    assert restored.digest == machine.digest
    other = Cluster()
    other.state = restored
    assert publish(other, "e9") == publish(machine, "e9") == Done(created=2)
    assert other.digest == machine.digest


# --- costs -----------------------------------------------------------------------------------------------------------


def seconds(machine: Cluster, command: object) -> float:
    """Return the CPU time of *command*, which is unaffected by other load on the machine."""
    began = time.process_time()
    machine.do(command)  # type: ignore[arg-type]
    return time.process_time() - began


@pytest.mark.slow
def test_publish_cost_is_proportional_to_matching_subscriptions() -> None:
    """The number of other subscriptions does not matter."""
    few, many = cluster_with("r", checked=False), cluster_with("r", checked=False)
    for start in range(0, 20_000, 500):
        names = numbered(20_000)[start : start + 500]
        subscribe(many, *names, topics=(f"other.{start}.*",))

    def best(machine: Cluster) -> float:
        return min(seconds(machine, Publish(f"e{n}", "a.b", b"{}", "", known=True)) for n in range(200))

    assert best(many) < 5 * best(few) + 0.001


@pytest.mark.slow
def test_step_cost_at_the_limits_is_proportional_to_step_size() -> None:
    """
    The largest steps: an event for the maximum number of webhooks, and removing 500 of them while the event store is
    full.

    For timings, run `python -m benchmarks.webhooks`.
    """
    names = numbered(events.FANOUT_MAX)
    full, small = cluster_with(*names[:500], checked=False), cluster_with(*names[:500], checked=False)
    to_500 = calls(small, Publish("e", "a.b", b"{}", "", known=True))
    subscribe(full, *names[500:])
    to_1000 = calls(full, Publish("e", "a.b", b"{}", "", known=True))
    subscribe(full, *names[500:], topics=("other",))
    while len(full.state.event_store.by_subscription) + 500 <= events.DELIVERIES_MAX:
        publish(full, f"f{len(full.state.event_store.by_subscription)}")

    assert to_1000 < 2.1 * to_500
    end = RemoveResources(tuple(names[:500]))
    assert cpu_seconds(full, end) < 5 * cpu_seconds(small, end) + 0.01


def cpu_seconds(machine: Cluster, command: object) -> float:
    """Return the CPU time of *command*, excluding garbage collection."""
    gc.disable()
    began = time.thread_time()
    machine.do(command)  # type: ignore[arg-type]
    took_s = time.thread_time() - began
    gc.enable()
    return took_s


def test_handler_of_a_removed_resource_cannot_publish() -> None:
    machine = cluster_with("r", "s")
    by = Publisher("s", 0, machine.token("s"))
    machine.do(RemoveResources(("s",)))
    machine.release("s")

    assert publish(machine, by=by) == Rejected(Reason.STALE, f"s is not held under token {by.token} any more")


@pytest.mark.parametrize(("protocol", "counted"), [(2, 1), (3, 0)])
def test_early_attempt_does_not_advance_the_retry_schedule(protocol: int, counted: int) -> None:
    machine = timed_cluster(protocol=protocol)
    subscribe(machine, "r")
    publish(machine)
    claim(machine)
    holder = machine.claim("r")
    early = Settlement("r", holder.token, newest(machine), 1, Verdict.AGAIN, early=True)

    machine.do(SettleDeliveries(holder.node, holder.incarnation, (early,)))

    assert delivery(machine).attempt - delivery(machine).series == counted
