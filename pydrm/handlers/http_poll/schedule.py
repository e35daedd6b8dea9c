"""
Computes when a poller is due. Pure.

Each id has a phase, from a stable hash. So ten thousand pollers with the same interval are spread over it, and keep
their times when they move to another node.

The time from one poll to the next is the interval, shorter or longer by at most a tenth. So a late poll, such as the
first after a failover, is not followed by another too soon, and the poller returns to its phase step by step.

The first poll of a resource opens it and has no due time: the agent limits how many resources open at once.

All times are computed in whole microseconds. So a node that knows one due time computes the same following times as the
holder did.
"""

from __future__ import annotations

from zlib import crc32

SLEW = 0.1


def next_due_s(id: str, interval_s: float, polled_s: float) -> float:
    """Return when resource *id* is due after a poll at *polled_s*. Times are in seconds since the epoch."""
    interval = _us(interval_s)
    plain = _us(polled_s) + interval
    # The distance from the nearest instant of the phase, from minus to plus half an interval.
    half = interval // 2
    beyond = (plain - _phase(id, interval) + half) % interval - half
    slew = int(interval * SLEW)
    return (plain - max(-slew, min(beyond, slew))) / 1e6


def due_after_s(id: str, interval_s: float, due_s: float, until_s: float) -> float:
    """Return the first due time after *until_s*, in the series with one at *due_s*, if no poll since was late."""
    interval = _us(interval_s)
    while due_s <= until_s:
        if (_us(due_s) - _phase(id, interval)) % interval == 0:
            # The poller is in its phase, and stays there.
            passed = (_us(until_s) - _us(due_s)) // interval
            return (_us(due_s) + (passed + 1) * interval) / 1e6
        due_s = next_due_s(id, interval_s, due_s)
    return due_s


def phase_after_s(id: str, interval_s: float, wall_s: float) -> float:
    """Return the next instant of the phase of *id*. It is the due time if the last poll is not known."""
    interval, wall = _us(interval_s), _us(wall_s)
    return (wall + (_phase(id, interval) - wall) % interval) / 1e6


def _phase(id: str, interval: int) -> int:
    return crc32(id.encode()) * interval >> 32


def _us(seconds: float) -> int:
    return round(seconds * 1e6)
