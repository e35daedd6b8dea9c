"""
`SlowStart`: how those that have waited for a third party go on: one at first, then more and more. Sans I/O.

The first one learns whether the third party still wants to be left alone. If it does, the others have not asked.
"""

from __future__ import annotations

_FIRST_S = 0.5
_STEPS = 10


class SlowStart:
    __slots__ = ("_step",)

    def __init__(self) -> None:
        self._step = _STEPS

    @property
    def runs(self) -> bool:
        """Whether only one may go at a time."""
        return self._step < _STEPS

    def begin(self) -> None:
        """Note that the third party is held back."""
        self._step = 0

    def next_pause_s(self) -> float:
        """Return the pause after one has gone. Each is half as long as the one before; in the end there is none."""
        if not self.runs:
            return 0.0
        self._step += 1
        return _FIRST_S * 2.0 ** (1 - self._step)
