"""
How many handoffs may be under way, by the time that they take.
"""

from __future__ import annotations

from pydrm.agent.pacing.window import QUEUED, Window


def after(window: Window, *, seconds: float, rounds: int = 40, per_s: float = float("inf")) -> int:
    """
    Return the window's size after *rounds*. One handoff takes *seconds*, and longer while more are under way than what
    takes them in can do: *per_s*.
    """
    now = 0.0
    for _ in range(rounds):
        took_s = max(seconds, window.size / per_s)
        for _ in range(window.size):
            window.note(now, now + took_s)
        now += took_s
    return window.size


def test_the_window_grows_for_as_long_as_handoffs_take_no_longer():
    """A third party that takes long to open a connection does not make a stop take hours."""
    stopping = Window(16, 256)
    stopping.pace_per_s = 1

    assert after(stopping, seconds=0.5) == 256
    assert after(Window(16, 256), seconds=0.5, rounds=80) == 256


def test_the_window_stays_small_where_more_would_only_wait():
    """Each of them would have no holder meanwhile."""
    size = after(Window(16, 256), seconds=0.05, per_s=500)

    assert 0.05 * 500 <= size <= 0.05 * 500 + 2 * QUEUED


def test_the_window_is_as_large_as_the_pace_needs():
    window = Window(16, 256)
    window.pace_per_s = 400

    assert after(window, seconds=0.25, per_s=400) >= 0.25 * 400


def test_the_window_has_bounds():
    window = Window(2, 4)
    window.note(0.0, 0.01)
    window.note(0.1, 60.0)
    window.note(61.0, 120.0)

    assert window.size == 4
    assert after(Window(16, 16), seconds=0.1) == 16
