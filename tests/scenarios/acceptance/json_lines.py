"""`JsonLines` reads the output of the nodes' callbacks while it is being written."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

__all__ = ["JsonLines"]


class JsonLines[Line]:
    """
    The lines of the files in *directory* that match *pattern*, each a JSON object that *make* is called with.

    A line is read and decoded once, however often `all` is called: thousands of them come in a second.
    """

    def __init__(self, directory: Path, pattern: str, make: Callable[..., Line] = dict[str, Any]) -> None:
        self._directory = directory
        self._pattern = pattern
        self._make = make
        self._read_bytes: dict[Path, int] = {}
        self._lines: list[Line] = []

    def all(self) -> list[Line]:
        """Return all lines so far. Those of one file are in the order in which they were written."""
        for path in self._directory.glob(self._pattern):
            with path.open("rb") as file:
                file.seek(self._read_bytes.get(path, 0))
                new = file.read()
            whole = new[: new.rfind(b"\n") + 1]  # the last line may be half written
            self._read_bytes[path] = self._read_bytes.get(path, 0) + len(whole)
            self._lines += [self._make(**json.loads(line)) for line in whole.splitlines()]
        return self._lines
