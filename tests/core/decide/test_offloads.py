"""Offloaded deliveries leave and return only under the key of their own subscription."""

import pytest
from msgspec.structs import replace

from pydrm.core.commands.event_store import BeginOffload, RemoveOffloaded, RestoreOffloaded
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.decide.offloads import was_issued_here
from pydrm.core.state.records import events
from pydrm.core.state.records.events import Event
from pydrm.core.state.responses import Done, Reason
from tests.core.build import add, through_bytes
from tests.core.decide.events import newest, publish, subscribe
from tests.core.timed_cluster import timed_cluster

EVENT = Event(0, "old", "a.b", b"{}", "application/json")


def with_webhook(protocol=10):
    built = timed_cluster(3, protocol=protocol)
    subscribe(built, "r")
    return built


def begin(built):
    built.do(BeginOffload("r"))
    return built.state.event_store.offloads["r"].key


def backlog(built, name="r"):
    store = built.state.event_store
    return [store.events[delivery.event].id for delivery in store.of(name)]


def test_offloading_needs_protocol_10():
    assert with_webhook(9).do(BeginOffload("r")).reason is Reason.UNSUPPORTED


@pytest.mark.parametrize("name", ["", "unknown", "feed"])
def test_only_a_subscription_gets_a_key(name):
    built = with_webhook()
    built.apply(add("feed"))

    assert built.do(BeginOffload(name)).reason is Reason.NOT_FOUND


def test_key_and_count_outlast_a_change_and_a_snapshot():
    built = with_webhook()
    key = begin(built)
    built.do(RemoveOffloaded("r", key, (), 7))

    subscribe(built, "r", topics=("other",))
    restored = through_bytes(built.state)

    assert begin(built) == key
    assert (restored.digest, restored.event_store.offloaded()) == (built.state.digest, {"r": 7})


def test_late_removal_spares_the_restored_copy():
    built = with_webhook()
    subscribe(built, "other")
    publish(built, "old")
    key = begin(built)
    removal = RemoveOffloaded("r", key, (newest(built),), 1)

    responses = [built.do(removal), built.do(RestoreOffloaded("r", key, (EVENT,), 0)), built.do(removal)]

    assert responses == [Done(removed=1), Done(created=1), Done()]
    assert backlog(built) == backlog(built, "other") == ["old"]


def test_key_of_a_removed_subscription_does_not_work_for_its_successor():
    built = with_webhook()
    key = begin(built)
    built.do(RemoveOffloaded("r", key, (), 7))
    built.apply(RemoveResources(("r",)))
    subscribe(built, "r")
    publish(built, "new")

    assert begin(built) != key
    assert built.do(RestoreOffloaded("r", key, (EVENT,), 0)).reason is Reason.NOT_FOUND
    assert built.do(RemoveOffloaded("r", key, (newest(built),), 1)).reason is Reason.NOT_FOUND
    assert (backlog(built), built.state.event_store.offloaded()) == (["new"], {})


def test_key_is_unknown_to_a_new_or_recovered_cluster():
    built, other = with_webhook(), with_webhook()
    settings = other.state.settings
    other.state.settings = replace(
        settings, voters=tuple(replace(one, replica_id=f"new-{one.name}") for one in settings.voters)
    )
    key = begin(built)
    assert (was_issued_here(built.state, key), was_issued_here(other.state, key)) == (True, False)

    assert other.do(BeginOffload("r")) == Done(created=1)
    built.state.settings = replace(built.state.settings, cluster_id="recovered")

    assert (was_issued_here(built.state, key), was_issued_here(other.state, key)) == (False, False)


def test_one_invalid_event_rejects_its_batch():
    built = with_webhook()
    command = RestoreOffloaded("r", begin(built), (EVENT, replace(EVENT, id="")), 0)

    assert (built.do(command).reason, backlog(built)) == (Reason.INVALID, [])


def test_restored_events_obey_the_limits_of_the_store(monkeypatch):
    monkeypatch.setattr(events, "EVENTS_MAX", 10)
    built = with_webhook()
    subscribe(built, "large", topics=("large",))
    for number in range(9):
        publish(built, f"e{number}", "large")
    key = begin(built)

    assert built.do(RestoreOffloaded("r", key, (EVENT,) * 11, 0)).reason is Reason.FULL
    assert built.do(RestoreOffloaded("r", key, (EVENT,) * 3, 0)) == Done(created=3)
    assert (len(built.state.event_store.events), built.state.event_store.dropped("large")) == (10, 2)
