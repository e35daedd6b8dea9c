"""When the event store is full, only the lagging receiver loses deliveries."""

import random

import msgspec
import pytest

from pydrm.core.codec import encode_checkpoint
from pydrm.core.commands.event_store import DiscardDeliveries, DiscardWaiting, Publish, PublishTo, Verdict
from pydrm.core.commands.handles import Streak
from pydrm.core.commands.resources import PauseResources, RemoveResources, ResumeResources
from pydrm.core.decide import event_store as deciding
from pydrm.core.machine import decide
from pydrm.core.state.event_store_changes import OverflowCounted
from pydrm.core.state.history import Happened
from pydrm.core.state.records import events
from pydrm.core.state.records.failures import Fault, Scope
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.manager.views.event_store import event_store_of
from tests.core.build import Cluster, add, calls, numbered, rejected, through_bytes
from tests.core.decide.events import claim, publish, settle, subscribe
from tests.core.decide.handles.streaks import report
from tests.core.timed_cluster import timed_cluster


def started() -> Cluster:
    return timed_cluster(3, protocol=3)


def backlog(built: Cluster, name: str) -> list[str]:
    event_store = built.state.event_store
    return [event_store.events[delivery.event].id for delivery in event_store.of(name)]


@pytest.mark.parametrize(("limit", "value"), [("EVENTS_MAX", 10), ("DELIVERIES_MAX", 10), ("PAYLOADS_BYTES_MAX", 20)])
def test_the_largest_backlog_loses_its_oldest_deliveries(monkeypatch: pytest.MonkeyPatch, limit: str, value: int):
    monkeypatch.setattr(events, limit, value)
    built = started()
    for name in ("dead", "other"):
        subscribe(built, name, topics=(name,))
    publish(built, "oldest", "other")
    for number in range(9):
        publish(built, f"d{number}", "dead")
    assert built.state.event_store.dropped("dead") == 0

    responses = [publish(built, "newest", "other"), publish(built, "d9", "dead")]

    assert responses == [Done(created=1)] * 2
    assert backlog(built, "other") == ["oldest", "newest"]
    assert backlog(built, "dead") == [f"d{number}" for number in range(2, 10)]
    assert [built.state.event_store.dropped(name) for name in ("dead", "other", events.ALL_SUBSCRIPTIONS)] == [2, 0, 2]
    assert [row.detail for row in built.state.history.of("dead") if row.happened is Happened.DROPPED] == ["1"]


def test_backlogs_are_compared_by_bytes_when_bytes_are_short(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 220)
    built = started()
    for name, count, size in (("many", 10, 2), ("large", 2, 100)):
        subscribe(built, name, topics=(name,))
        for number in range(count):
            publish(built, f"{name}{number}", name, b"x" * size)

    publish(built, "more", "many")

    assert (len(backlog(built, "many")), backlog(built, "large")) == (11, ["large1"])


def test_receivers_that_share_events_each_lose_only_the_oldest_also_after_a_snapshot(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 20)
    built, names = started(), numbered(8)
    subscribe(built, *names)
    for number in range(21):
        publish(built, f"e{number}")

    restored, command = through_bytes(built.state), Publish("next", "a.b", b"{}", "")

    assert {tuple(backlog(built, name)) for name in names} == {tuple(f"e{number}" for number in range(1, 21))}
    assert restored.digest == built.state.digest
    assert decide(restored, command) == decide(built.state, command)


def test_a_delivery_in_flight_is_never_dropped(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 1)
    built = started()
    subscribe(built, "r")
    publish(built, "e1")
    assert claim(built)

    response = publish(built, "e2")

    assert isinstance(response, Rejected) and response.reason is Reason.FULL


def test_large_event_is_accepted_even_if_one_step_cannot_free_enough_space(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 100)
    monkeypatch.setattr(deciding, "STEPS_MAX", 4)
    built = started()
    subscribe(built, "dead")
    subscribe(built, "other", topics=("other",))
    for number in range(50):
        publish(built, f"e{number}")

    assert publish(built, "large", "other", b"x" * 16) == Done(created=1)
    assert built.state.event_store.dropped("dead") == 5
    publish(built, "small", "other")
    assert built.state.event_store.payload_bytes == 100


def test_the_space_of_removed_webhooks_is_used_first(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 5)
    built, gone = started(), numbered(4)
    for name in ("kept", *gone):
        subscribe(built, name, topics=(name,))
        publish(built, name, name)
    built.do(RemoveResources(tuple(gone)))
    assert len(built.state.event_store.cleanups) == 3

    for number in range(4):
        publish(built, f"e{number}", "kept")

    assert len(backlog(built, "kept")) == 5


@pytest.mark.slow
def test_eviction_cost_is_independent_of_the_number_of_tied_backlogs(monkeypatch: pytest.MonkeyPatch):
    def cost(webhooks: int) -> int:
        monkeypatch.setattr(events, "DELIVERIES_MAX", webhooks)
        built = started()
        built.checked = False
        subscribe(built, "one", topics=("one",))
        for start in range(0, webhooks, 100):
            subscribe(built, *numbered(100, f"r{start}-"))
        assert publish(built) == Done(created=webhooks)
        return calls(built, Publish("e", "one", b"{}", ""))

    # 2,000 is above the number of webhooks that one event could match before protocol 3.
    assert cost(2000) <= cost(100) + 10


# --- since protocol 4

LIMITS = [("EVENTS_MAX", 12), ("DELIVERIES_MAX", 12), ("PAYLOADS_BYTES_MAX", 24)]


def with_backlogs(protocol: int = 4, **lengths: int) -> Cluster:
    built = timed_cluster(3, protocol=protocol)
    for name, length in lengths.items():
        subscribe(built, name, topics=(name,))
        for number in range(length):
            publish(built, f"{name}{number}", name)
    return built


def fail_for(built: Cluster, name: str, seconds: float) -> None:
    built.save(name, encode_checkpoint({"failing_s": seconds}))


@pytest.mark.parametrize(("limit", "value"), LIMITS)
@pytest.mark.parametrize(("protocol", "left"), [(4, [10, 1, 1]), (3, [7, 2, 3])])
def test_defunct_webhooks_lose_deliveries_first(
    monkeypatch: pytest.MonkeyPatch, limit: str, value: int, protocol: int, left: list[int]
):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(protocol, healthy=7, gone=2, failing=3)
    built.do(PauseResources(("gone",), "any reason", disabled=True))
    fail_for(built, "failing", 3600)
    built.state = through_bytes(built.state)

    for number in range(3):
        publish(built, f"burst{number}", "healthy")

    assert [built.state.event_store.backlog(name) for name in ("healthy", "gone", "failing")] == left


@pytest.mark.parametrize(("limit", "value"), LIMITS)
def test_small_backlogs_survive_maintenance_and_brief_failures(monkeypatch: pytest.MonkeyPatch, limit: str, value: int):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(large=4, paused=2, failing=2, recovered=2, resumed=2)
    built.do(PauseResources(("paused",), f"{events.DISABLED}for maintenance"))
    fail_for(built, "failing", 3599)
    fail_for(built, "recovered", 3600)
    fail_for(built, "recovered", 0)
    built.do(PauseResources(("resumed",), "any reason", disabled=True))
    built.do(ResumeResources(("resumed",)))

    responses = [publish(built, f"burst{number}", "large") for number in range(10)]

    assert responses == [Done(created=1)] * 10
    assert built.state.event_store.dropped("large") == built.state.event_store.dropped(events.ALL_SUBSCRIPTIONS) == 10


def test_disabling_a_webhook_is_an_ordinary_pause_before_protocol_4():
    disabled, paused = with_backlogs(3, gone=1), with_backlogs(3, gone=1)

    disabled.do(PauseResources(("gone",), "why", disabled=True))
    paused.do(PauseResources(("gone",), "why"))

    assert disabled.state.records["gone"] == paused.state.records["gone"]
    assert msgspec.json.encode(PauseResources(("r",))) == b'{"ids":["r"],"reason":""}'


def test_event_is_rejected_if_a_backlog_would_fall_below_its_share(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 90)
    built = with_backlogs(one=0, two=0, new=0)
    for name in ("one", "two"):
        publish(built, name, name, b"x" * 44)

    response = publish(built, "e", "new", b"x" * 10)

    assert isinstance(response, Rejected) and response.reason is Reason.FULL
    assert (backlog(built, "one"), backlog(built, "two")) == (["one"], ["two"])


@pytest.mark.parametrize(("limit", "value"), LIMITS)
def test_backlogs_at_their_share_still_accept_events(monkeypatch: pytest.MonkeyPatch, limit: str, value: int):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(one=4, two=4, three=4)

    responses = [publish(built, f"more-{name}", name) for name in ("one", "two", "three")]

    assert responses == [Done(created=1)] * 3
    assert [built.state.event_store.dropped(name) for name in ("one", "two", "three")] == [1, 1, 1]


def test_nothing_is_dropped_while_a_long_cleanup_is_pending(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 3)
    monkeypatch.setattr(deciding, "STEPS_MAX", 1)
    built = started()
    for name in ("kept", "gone1", "gone2"):
        subscribe(built, name, topics=(name,))
        publish(built, name, name)
    built.do(RemoveResources(("gone1", "gone2")))

    assert publish(built, "larger", "kept") == publish(built, "largest", "kept") == Done(created=1)
    assert backlog(built, "kept") == ["kept", "larger", "largest"]


def with_two_dead_letters(protocol: int) -> Cluster:
    built = timed_cluster(3, protocol=protocol)
    subscribe(built, "r")
    publish(built, "due")
    for id in ("older", "newer"):
        publish(built, id)
        claim(built)
        settle(built, Verdict.DEAD)
    return built


def test_oldest_dead_letter_is_dropped_before_any_backlog(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 3)
    built = with_two_dead_letters(3)

    publish(built, "next")

    assert backlog(built, "r") == ["due", "newer", "next"]


def test_event_that_displaces_too_many_dead_letters_is_rejected_before_protocol_3(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 6)
    monkeypatch.setattr(deciding, "_DROPPED_MAX", 1)
    built = with_two_dead_letters(2)

    assert publish(built, "large", payload=b"1234").reason is Reason.FULL
    assert publish(built, "small") == Done(created=1)


# --- since protocol 5


def with_equal_backlogs(protocol: int, *sizes: int) -> Cluster:
    built = with_backlogs(protocol, one=0, two=0, new=0)
    for name in ("one", "two"):
        for number, size in enumerate(sizes):
            publish(built, f"{name}{number}", name, b"x" * size)
    return built


@pytest.mark.parametrize("size", [10, 40, 80])
@pytest.mark.parametrize("shown_by", ["checkpoint", "retry"])
def test_failing_webhooks_always_make_room_for_a_healthy_one(monkeypatch, shown_by, size):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 90)
    responses = {}
    for protocol in (4, 5):
        built = with_equal_backlogs(protocol, 44)
        for name in ("one", "two"):
            event = built.state.event_store.of(name)[0].event
            if shown_by == "checkpoint":
                fail_for(built, name, 5)
            else:
                claim(built, name, event=event)
                settle(built, Verdict.AGAIN, name, delay_ms=5000, event=event)
        responses[protocol] = publish(built, "e", "new", b"x" * size)

    assert responses[4].reason is Reason.FULL
    assert (responses[5], backlog(built, "new")) == (Done(created=1), ["e"])
    assert built.state.event_store.dropped(events.ALL_SUBSCRIPTIONS) == (2 if size == 80 else 1)


def test_backlog_just_above_its_share_makes_room(monkeypatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 90)
    before, built = with_equal_backlogs(4, 22, 22), with_equal_backlogs(5, 22, 22)

    assert publish(before, "e", "new", b"x" * 10).reason is Reason.FULL
    assert publish(built, "e", "new", b"x" * 10) == Done(created=1)
    assert built.state.event_store.dropped(events.ALL_SUBSCRIPTIONS) == 1


def test_share_does_not_protect_a_failing_webhook(monkeypatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 90)
    built = with_backlogs(5, healthy=0, failing=0, new=0)
    for name, size in (("healthy", 60), ("failing", 25)):
        publish(built, name, name, b"x" * size)
    fail_for(built, "failing", 5)

    assert publish(built, "e", "new", b"x" * 10) == Done(created=1)
    assert (backlog(built, "healthy"), backlog(built, "failing")) == (["healthy"], [])


def test_only_event_of_a_healthy_webhook_is_never_dropped(monkeypatch):
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 90)
    built = with_equal_backlogs(5, 44)

    assert publish(built, "e", "new", b"x" * 10).reason is Reason.FULL


def test_only_dead_letters_are_discarded_and_only_since_protocol_5():
    before, built = with_two_dead_letters(4), with_two_dead_letters(5)
    due, older, _ = (one.key for one in built.state.event_store.of("r"))
    command = DiscardDeliveries((due, older, older, ("nosuch", 1)))

    assert before.do(command).reason is Reason.UNSUPPORTED
    assert [built.do(command), built.do(command)] == [Done(removed=1), Done()]
    assert backlog(built, "r") == ["due", "newer"]
    assert len(built.state.event_store.events) == 2


@pytest.mark.parametrize(("limit", "value"), LIMITS)
def test_dead_letters_do_not_count_in_the_fill_level(monkeypatch, limit, value):
    monkeypatch.setattr(events, limit, value)
    built = with_two_dead_letters(5)
    subscribe(built, "other")
    publish(built, "still due at one of two")
    claim(built)
    settle(built, Verdict.DEAD)

    store = event_store_of(built.state.event_store)

    assert (store["fill"], store["events"], store["deliveries"]) == (round(2 / 12, 4), 4, 5)


def test_waiting_delivery_is_discarded_only_since_protocol_6():
    before, built = with_two_dead_letters(5), with_two_dead_letters(6)
    command = DiscardWaiting((built.state.event_store.of("r")[0].key,))

    assert before.do(command).reason is Reason.UNSUPPORTED
    assert [built.do(command), built.do(command)] == [Done(removed=1), Done()]
    assert backlog(built, "r") == ["older", "newer"]


def test_event_names_its_receiver_only_since_protocol_6():
    before, built = with_two_dead_letters(5), with_two_dead_letters(6)
    command = PublishTo("test", "any", b"", "text/plain", to="r")

    assert before.do(command).reason is Reason.UNSUPPORTED
    assert [built.do(command), built.do(command)] == [Done(created=1)] * 2
    assert (backlog(before, "r").count("test"), backlog(built, "r").count("test")) == (0, 2)


@pytest.mark.parametrize("to", ["unknown", "websocket", "removed"])
def test_event_for_a_receiver_that_cannot_deliver_it_is_rejected(to):
    built = with_backlogs(6, removed=0)
    built.apply(add("websocket"))
    built.apply(RemoveResources(("removed",)))

    assert rejected(built.apply(PublishTo("test", "any", b"", "text/plain", to=to))) is Reason.NOT_FOUND


@pytest.mark.parametrize(
    "first", [PublishTo("id", "r", b"", "text/plain", known=True, to="r"), Publish("id", "r", b"", "text/plain")]
)
def test_id_of_a_directed_or_unnamed_event_does_not_suppress_a_later_one(first):
    built = with_backlogs(6, r=0)
    built.do(first)

    assert publish(built, "id", "r") == Done(created=1)
    assert backlog(built, "r") == ["id", "id"]


# --- since protocol 7


def kill(built: Cluster, name: str, size: int = 2) -> None:
    """Publish an event for *name*, which becomes a dead letter."""
    publish(built, f"{name}-dead{built.state.next_number}", name, b"x" * size)
    event = built.state.event_store.of(name)[-1].event
    claim(built, name, event=event)
    settle(built, Verdict.DEAD, name, event=event)


def stall(built: Cluster, name: str, how: str) -> None:
    if how == "paused":
        built.do(PauseResources((name,), "maintenance"))
    else:
        fail_for(built, name, 5)


def fill(built: Cluster) -> float:
    return event_store_of(built.state.event_store)["fill"]


@pytest.mark.parametrize(("protocol", "waiting"), [(6, 2), (7, 5)])
def test_backlog_has_no_limit_of_its_own(monkeypatch, protocol, waiting):
    monkeypatch.setattr(events, "BACKLOG_MAX", 2)

    store = with_backlogs(protocol, bulk=5).state.event_store

    assert (store.backlog("bulk"), len(store.dead)) == (waiting, 5 - waiting)


@pytest.mark.parametrize(("limit", "value"), [("DEAD_MAX", 2), ("EVENTS_MAX", 2)])
@pytest.mark.parametrize(("protocol", "counted"), [(6, 0), (7, 3)])
def test_dropped_dead_letters_are_counted(monkeypatch, limit, value, protocol, counted):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(protocol, r=0)

    for _ in range(5):
        kill(built, "r")

    store = built.state.event_store
    assert (len(store.dead), store.dropped("r"), store.dropped(events.ALL_SUBSCRIPTIONS)) == (2, counted, counted)


def test_dead_letter_that_a_claim_displaces_is_counted(monkeypatch):
    monkeypatch.setattr(events, "DEAD_MAX", 1)
    built = with_backlogs(7, r=0)
    kill(built, "r")
    publish(built, "unknown", "r")
    claim(built, once=True)

    claim(built)

    assert (backlog(built, "r"), built.state.event_store.dropped("r")) == (["unknown"], 1)


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize(("limit", "value"), LIMITS)
@pytest.mark.parametrize("how", ["paused", "failing"])
@pytest.mark.parametrize(("protocol", "left"), [(6, 0), (7, 2)])
def test_dead_receiver_does_not_displace_the_dead_letters_of_others(monkeypatch, limit, value, how, protocol, left):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(protocol, other=0, dead=0)
    for name in ("other", "other", "dead"):
        kill(built, name)
    stall(built, "dead", how)
    built.state = through_bytes(built.state)

    responses = [publish(built, f"e{number}", "dead") for number in range(20)]

    assert responses == [Done(created=1)] * 20
    assert len(backlog(built, "other")) == left
    assert backlog(built, "dead") == [f"e{number}" for number in range(8 + left, 20)]
    assert fill(built) == 0


@pytest.mark.parametrize(("limit", "value"), LIMITS)
def test_stalled_backlog_within_its_share_outlasts_dead_letters(monkeypatch, limit, value):
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(7, other=0, paused=4, bulk=7)
    kill(built, "other")
    stall(built, "paused", "paused")

    changes = decide(built.state, Publish("next", "bulk", b"{}", "")).changes

    assert [
        (one.overflow.resource, one.only_dead) for one in changes if isinstance(one, OverflowCounted) and one.reported
    ] == [("other", True)]


def with_stalled_backlog(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A full store of 100 bytes: a dead letter of "other", and one of "failing" before its three waiting events."""
    monkeypatch.setattr(events, "PAYLOADS_BYTES_MAX", 100)
    built = with_backlogs(7, other=0, failing=0)
    kill(built, "other", 10)
    kill(built, "failing", 30)
    for number in range(3):
        publish(built, f"e{number}", "failing", b"x" * 20)
    stall(built, "failing", "failing")
    return built


def test_dropped_dead_letter_does_not_bring_a_stalled_backlog_within_its_share(monkeypatch):
    built = with_stalled_backlog(monkeypatch)

    publish(built, "next", "other", b"x" * 40)

    assert (backlog(built, "failing"), built.state.event_store.dropped("other")) == (["e1", "e2"], 0)


def test_event_that_needs_every_rule_of_eviction_drops_each_record_once(monkeypatch):
    built = with_stalled_backlog(monkeypatch)

    assert publish(built, "next", "other", b"x" * 80) == Done(created=1)

    assert (backlog(built, "failing"), backlog(built, "other")) == (["e2"], ["next"])
    assert [built.state.event_store.dropped(name) for name in ("failing", "other")] == [3, 1]


@pytest.mark.parametrize(
    ("has_worked", "scope", "expected"),
    [(False, Scope.ATTEMPT, 0), (True, Scope.STARTUP, 0), (True, Scope.ATTEMPT, 0.25)],
)
def test_webhook_that_cannot_start_or_has_never_worked_holds_up_no_publisher(monkeypatch, has_worked, scope, expected):
    """Its checkpoint shows no failure, only its holder's report does."""
    monkeypatch.setattr(events, "EVENTS_MAX", 12)
    built = with_backlogs(7, r=3)
    if has_worked:
        built.save("r", encode_checkpoint({"accepted": 1}))

    report(built, Streak(1000, Fault(), origin_since_ms=1000, scope=scope))

    assert fill(built) == expected


def test_dead_receivers_that_share_events_lose_only_the_oldest(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 20)
    built, names = with_backlogs(7), numbered(4)
    subscribe(built, *names)
    built.do(PauseResources(tuple(names)))

    for number in range(22):
        publish(built, f"e{number}")

    assert {tuple(backlog(built, name)) for name in names} == {tuple(f"e{number}" for number in range(2, 22))}


def test_many_stalled_backlogs_within_their_share_leave_steps_to_make_room(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 22)
    monkeypatch.setattr(deciding, "STEPS_MAX", 2)
    built = with_backlogs(7, bulk=12, **dict.fromkeys(numbered(10), 1))
    built.do(PauseResources(tuple(numbered(10))))

    assert publish(built, "next", "bulk") == Done(created=1)
    assert len(built.state.event_store.events) == 22


@pytest.mark.parametrize(("failing_s", "expected"), [(0, 0.25), (9, 0.25), (10, 0)])
def test_receiver_that_has_worked_counts_in_the_fill_level_despite_brief_failures(monkeypatch, failing_s, expected):
    monkeypatch.setattr(events, "EVENTS_MAX", 12)
    built = with_backlogs(7, limited=3)

    built.save("limited", encode_checkpoint({"failing_s": failing_s, "accepted": 1}))

    assert fill(built) == expected


@pytest.mark.sampled(every=5)
@pytest.mark.parametrize(("limit", "value"), [("EVENTS_MAX", 40), ("DELIVERIES_MAX", 40), ("PAYLOADS_BYTES_MAX", 80)])
@pytest.mark.parametrize("seed", range(4))
def test_publisher_that_watches_the_fill_level_loses_nothing(monkeypatch, limit, value, seed):
    """It is not held up by the backlogs of others, and no event is rejected."""
    monkeypatch.setattr(events, limit, value)
    draw, built = random.Random(seed), with_backlogs(7)
    built.checked = False
    for name in ("working", "paused", "failing"):
        subscribe(built, name, topics=(name, "all"))
    for name in ("paused", "failing"):
        stall(built, name, name)

    topics = ["paused", "failing"]
    for number in range(200):
        if number == 30 * seed:
            topics += ["working", "all"]
        if fill(built) < 0.9:
            assert isinstance(publish(built, f"e{number}", draw.choice(topics)), Done)

    store = built.state.event_store
    assert store.dropped("working") == 0
    assert store.backlog("working") >= 12


@pytest.mark.parametrize(("limit", "value"), LIMITS)
def test_stalled_backlog_does_not_exceed_its_share_with_the_new_event(monkeypatch, limit, value):
    """It has exactly its share, so it makes room itself."""
    monkeypatch.setattr(events, limit, value)
    built = with_backlogs(7, other=5, paused=6)
    kill(built, "other")
    stall(built, "paused", "paused")

    publish(built, "next", "paused")

    assert [built.state.event_store.dropped(name) for name in ("other", "paused")] == [0, 1]


def test_stalled_backlog_shares_the_store_with_a_new_receiver(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 12)
    built = with_backlogs(7, other=5, paused=6, new=0)
    kill(built, "other")
    stall(built, "paused", "paused")

    publish(built, "next", "new")

    assert [built.state.event_store.dropped(name) for name in ("other", "paused")] == [0, 1]


@pytest.mark.parametrize("how", ["paused", "failing"])
def test_receiver_that_works_again_no_longer_loses_its_events_first(monkeypatch, how):
    monkeypatch.setattr(events, "EVENTS_MAX", 12)
    built = with_backlogs(7, other=0, back=11)
    kill(built, "other")
    stall(built, "back", how)
    built.do(ResumeResources(("back",)))
    built.settle()
    fail_for(built, "back", 0)

    publish(built, "next", "back")

    assert len(backlog(built, "back")) == 12


def test_new_receiver_does_not_inherit_the_stall_of_a_removed_one():
    built = with_backlogs(7, r=1)
    built.do(PauseResources(("r",), "gone", disabled=True))
    built.settle()
    store = built.state.event_store
    assert "r" in store.stalled and "r" in store.defunct

    built.do(RemoveResources(("r",)))
    built.settle()

    assert (store.stalled, store.defunct) == ({}, {})


def test_drops_are_reported_again_at_ten_times_the_count_or_after_an_hour(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 1)
    built, reported = with_backlogs(7, r=1), []

    for count in range(1, 14):
        built.wall_ms += 3_600_000 if count == 12 else 1000
        built.tell_time()
        changes = built.apply(Publish(f"e{count}", "r", b"{}", "")).changes
        counted = [one for one in changes if isinstance(one, OverflowCounted) and one.reported]
        reported += [(one.overflow.dropped, one.only_dead) for one in counted]

    assert reported == [(1, False), (10, False), (12, False)]
