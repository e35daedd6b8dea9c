"""`TimerQueue` finds due entries among very many."""

import random

from pydrm.agent.leader.timers import TimerQueue


def test_due_entries_repeat_in_order_and_in_batches_until_dropped() -> None:
    times: TimerQueue[str] = TimerQueue()
    for name, at in (("c", 3.0), ("a", 1.0), ("b", 2.0), ("d", 9.0)):
        times.put(name, at)

    assert times.due(0.9, 100, retry_s=0.5) == []
    assert times.due(5.0, 2, retry_s=0.5) == ["a", "b"]
    assert times.due(5.0, 2, retry_s=0.5) == ["c"]
    times.drop("a")
    assert times.due(5.4, 100, retry_s=0.5) == []
    assert times.due(5.5, 100, retry_s=0.5) == ["b", "c"]


def test_rescheduling_replaces_the_earlier_deadline() -> None:
    times: TimerQueue[str] = TimerQueue()
    times.put("a", 1.0)
    times.put("a", 5.0)
    times.put("b", 2.0)
    times.drop("b")
    times.put("b", 2.0)

    assert times.due(4.0, 100, retry_s=100.0) == ["b"]
    assert times.due(5.0, 100, retry_s=100.0) == ["a"]
    assert "a" in times


def test_dropped_entries_are_not_kept_for_ever() -> None:
    """Ending a quarantine manually a thousand times must not leave entries until the original deadline."""
    times: TimerQueue[int] = TimerQueue()
    rng = random.Random(7)
    ends_at = {number: rng.random() * 1e6 for number in range(10_000)}
    for number, at in ends_at.items():
        times.put(number, at)
        times.drop(number - 10)

    assert len(times._heap) < 200
    assert times.due(1e6, 100, retry_s=1.0) == sorted(range(9_990, 10_000), key=ends_at.__getitem__)


def test_reports_the_earliest_deadline() -> None:
    times: TimerQueue[str] = TimerQueue()
    nothing = times.next_at
    times.put("b", 2.0)
    times.put("a", 1.0)
    first = times.next_at
    times.due(1.5, 100, retry_s=100.0)

    assert (nothing, first, times.next_at) == (float("inf"), 1.0, 2.0)
