"""
The retry schedule of deliveries, as in Standard Webhooks 1.0, "Deliverability and reliability".
"""

from __future__ import annotations

_DELAYS_S = (0, 5, 5 * 60, 30 * 60, 2 * 3600, 5 * 3600, 10 * 3600, 14 * 3600, 20 * 3600, 24 * 3600)
_JITTER = 0.2

TRIES_MAX = len(_DELAYS_S)


def delay_s(tries: int, chance: float) -> float | None:
    """
    Return the seconds to wait after *tries* failed attempts, or None after the last one.

    Args:
        chance: A random number, 0 <= x < 1. It makes the delay up to 20 % shorter or longer.
    """
    if tries >= TRIES_MAX:
        return None
    return _DELAYS_S[max(tries, 1)] * (1 + _JITTER * (2 * chance - 1))
