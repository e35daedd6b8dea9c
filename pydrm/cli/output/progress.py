"""A progress bar on stderr, shown only on a terminal."""

import sys
from types import TracebackType
from typing import Self

WIDTH = 30


class Progress:
    """
    A progress bar. Use it as a context manager; the bar is erased on exit.

    Args:
        total: The count that represents 100%.
    """

    def __init__(self, total: int) -> None:
        self._total = total
        self._is_terminal = sys.stderr is not None and sys.stderr.isatty()
        self._is_shown = False

    def show(self, action_label: str, done: int) -> None:
        """Update the bar to the count *done*, labelled with *action_label* (such as "adding")."""
        if self._is_terminal:
            filled = WIDTH * done // self._total
            bar = "#" * filled + "." * (WIDTH - filled)
            print(f"\r{action_label} [{bar}] {done:,} of {self._total:,}\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_shown = True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._is_shown:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
