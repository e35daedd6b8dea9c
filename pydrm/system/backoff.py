"""
Exponential backoff with full jitter.

The delay is uniform between zero and an exponentially growing ceiling, so that handlers which failed at the same
instant don't retry at the same instant (Brooker, "Exponential Backoff And Jitter", AWS Architecture Blog, 2015).
"""

import msgspec

from pydrm.system.clock import Random


# Tens of thousands of handles have one each, so exclude it from garbage collection.
class Backoff(msgspec.Struct, gc=False):
    """
    Attributes:
        base_s, cap_s: The first and the highest ceiling, in seconds.
    """

    random: Random
    base_s: float = 0.1
    cap_s: float = 30.0
    tries: int = 0

    @property
    def ceiling_s(self) -> float:
        """The upper bound of the next delay."""
        # Bound the exponent, because 2 ** tries would grow indefinitely during an outage.
        return min(self.cap_s, self.base_s * 2.0 ** min(self.tries, 32))

    def next_s(self) -> float:
        """Return a random number of seconds to wait now, up to the ceiling. Each call raises the ceiling."""
        ceiling = self.ceiling_s
        self.tries += 1
        return self.random.random() * ceiling

    def reset(self) -> None:
        """Reset the ceiling to its initial value."""
        self.tries = 0
