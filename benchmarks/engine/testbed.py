"""`Testbed`: the clusters on which figures are measured, and the table in which they are printed."""

import itertools
import math
import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.engine.cluster import Cluster, Node

__all__ = ["Testbed", "Watch", "percentile"]


class Watch:
    """
    The stalls and retries of the nodes, over all rounds.

    Attributes:
        stall_ms: The longest time for which any engine's loop was blocked.
        collection_ms: The longest garbage collection.
        repeats: The number of requests that were retried because their node had lost its lease.
    """

    def __init__(self) -> None:
        self.stall_ms = self.collection_ms = 0.0
        self.repeats = 0

    @contextmanager
    def over(self, nodes: Iterable[Node]) -> Iterator[None]:
        nodes = list(nodes)
        for node in nodes:
            node.call("watch")
        yield
        for node in nodes:
            self.record(node.call("watched"))

    def record(self, seen: Mapping[str, float]) -> None:
        self.stall_ms = max(self.stall_ms, seen["stall_ms"])
        self.collection_ms = max(self.collection_ms, seen["collection_ms"])
        self.repeats += int(seen["repeats"])


class Testbed:
    """
    The options of a run, and its clusters.

    Attributes:
        rounds: How often each figure is measured.
        restart_resources: The number of resources in the cluster that a restarted node rejoins.
    """

    def __init__(self, directory: Path, rounds: int, restart_resources: int) -> None:
        self.directory = directory
        self.rounds = rounds
        self.restart_resources = restart_resources
        self._clusters = itertools.count(1)

    def cluster(self, role: str, **settings: Any) -> Cluster:
        return Cluster(self.directory / f"{next(self._clusters)}-{role}", role, **settings)

    def head(self, title: str) -> None:
        columns = ("target", "min", "median", "max", "stall ms", "gc ms")
        print(f"\n{title}\n{'':<62}" + "".join(f"{column:>10}" for column in columns), flush=True)

    def show(self, label: str, values: Sequence[float], target: str = "", watch: Watch | None = None) -> None:
        """Print one line; with *watch*, also the stalls while *values* were measured."""
        numbers = [min(values), statistics.median(values), max(values)]
        if watch is not None:
            numbers += [watch.stall_ms, watch.collection_ms]
            label += f" ({watch.repeats} repeated)" if watch.repeats else ""
        print(f"  {label:<60}{target:>10}" + "".join(f"{_short(number):>10}" for number in numbers), flush=True)


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the nearest-rank percentile."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def _short(number: float) -> str:
    return f"{number:,.0f}" if number >= 100 else f"{number:.1f}" if number >= 10 else f"{number:.2f}"
