"""
Measures how long a resource has no holder, as seen by the third party. Prints the target, min, median and max.

    python -m benchmarks.failover [--resources 1000] [--rounds 10] [--ttl 1.5]    (with pydrm installed)

Three nodes, a third party and this script share one machine, so the results only show the order of magnitude.
tests/scenarios/acceptance checks that no resource is held twice or lost, without asserting timings.
"""

import argparse
import contextlib
import math
import os
import platform
import statistics
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.peers.processes import precompile
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness

NAMES = "abc"
TIMEOUT_S = 60.0
PAUSE_S = 1.0  # between two rounds


class Bench:
    """One cluster, on which each method repeats a fault and returns seconds."""

    def __init__(self, cluster: ProcessCluster, witness: Witness, resources: Sequence[str]) -> None:
        self._cluster = cluster
        self._witness = witness
        self._resources = resources

    def start(self) -> float:
        """Measure from the start of the last node until all resources are held and balanced."""
        started_s = self._cluster.start()
        return self._settle(NAMES, started_s) - started_s

    def kill(self, *, leader: bool) -> tuple[float, float]:
        """
        Measure from kill -9 until all of the node's resources have failed over, and from its restart until the load is
        balanced.
        """
        leads = self._cluster.leader()
        victim = leads if leader else next(name for name in NAMES if name != leads)
        lost = self._held_by(victim)
        killed_s = self._cluster[victim].kill()
        self._settle([name for name in NAMES if name != victim], killed_s)
        held_again_s = max(gap.until_s for gap in self._witness.diary().gaps(lost, killed_s)) - killed_s
        return held_again_s, self._rejoin(victim)

    def stop(self, victim: str) -> list[float]:
        """Stop a node with SIGTERM; return the gap of each resource that it handed over."""
        lost = self._held_by(victim)
        stopped_s = self._cluster[victim].terminate()
        self._cluster[victim].wait(timeout_s=TIMEOUT_S)
        self._settle([name for name in NAMES if name != victim], stopped_s)
        gaps = self._witness.diary().gaps(lost, stopped_s)
        self._rejoin(victim)
        return [gap.seconds for gap in gaps]

    def restart(self, victim: str) -> float:
        """Kill a node and restart it immediately. Measure from the restart until the load is balanced."""
        share = self._held_by(victim)
        killed_s = self._cluster[victim].kill()
        started_s = self._cluster.start(victim)
        back_s = self._witness.wait_back(share, killed_s, timeout_s=TIMEOUT_S)
        self._settle(NAMES, back_s)
        self._witness.watch(PAUSE_S)
        return back_s - started_s

    def check(self) -> None:
        """Stop if a guarantee was violated, because the numbers would be meaningless."""
        overlaps = self._witness.diary().overlaps()
        if overlaps:
            raise SystemExit("held twice: " + "; ".join(map(str, overlaps[:5])))

    def _rejoin(self, name: str) -> float:
        started_s = self._cluster.start(name)
        seconds = self._settle(NAMES, started_s) - started_s
        self._witness.watch(PAUSE_S)
        return seconds

    def _held_by(self, name: str) -> list[str]:
        return [
            session.resource
            for sessions in self._witness.diary().held().values()
            for session in sessions
            if session.node == name
        ]

    def _settle(self, nodes: Sequence[str], since_s: float) -> float:
        settled_s = self._witness.wait_settled(self._resources, nodes, since_s, timeout_s=TIMEOUT_S)
        if settled_s == math.inf:
            raise SystemExit(f"not settled after {TIMEOUT_S:.0f} s\n{self._cluster.log_tails()}")
        return settled_s


@contextlib.contextmanager
def testbed(resources: int, ttl_s: float) -> Iterator[Bench]:
    """Prepare a new cluster. Only the third party runs."""
    with tempfile.TemporaryDirectory() as name, Witness(Path(name)) as witness:
        definitions = witness.resources(resources)
        with ProcessCluster(NAMES, resources=definitions, lease_ttl_s=ttl_s, directory=Path(name)) as cluster:
            bench = Bench(cluster, witness, [str(definition["id"]) for definition in definitions])
            yield bench
            bench.check()


def measure(resources: int, rounds: int, ttl_s: float) -> None:
    starts = []
    for _ in range(rounds - 1):
        with testbed(resources, ttl_s) as bench:
            starts.append(bench.start())
    with testbed(resources, ttl_s) as bench:
        starts.append(bench.start())
        show("three nodes started: all held", starts, target_s=3.0)
        rejoins: list[float] = []
        for leader in (True, False):
            takeovers, returns = zip(*(bench.kill(leader=leader) for _ in range(rounds)), strict=True)
            show(f"kill -9 of {'the leader' if leader else 'a follower'}: held again", takeovers, target_s=ttl_s + 0.7)
            rejoins += returns
        show("restarted later: rebalanced", rejoins)
        restarts = [bench.restart(victim) for victim in victims(rounds)]
        show("kill -9, restarted immediately: rebalanced", restarts, target_s=1.5)
        gaps = [bench.stop(victim) for victim in victims(rounds)]
        show("SIGTERM: longest gap of a resource", [max(round_gaps) for round_gaps in gaps], target_s=0.25)
        show("SIGTERM: 99th percentile of the gaps", [percentile(round_gaps, 99) for round_gaps in gaps])


def victims(rounds: int) -> list[str]:
    return [NAMES[number % len(NAMES)] for number in range(rounds)]


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the nearest-rank percentile."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def show(label: str, seconds: Sequence[float], *, target_s: float | None = None) -> None:
    """Print a line of the table. All of *seconds* should be below *target_s*."""
    numbers = (min(seconds), statistics.median(seconds), max(seconds))
    target = f"{target_s * 1000:9.0f}" if target_s is not None else ""
    print(f"{label:<46}" + "".join(f"{number * 1000:9.0f}" for number in numbers) + target, flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure startup, failover and handover times.")
    parser.add_argument("--resources", type=int, default=1000, metavar="N")
    parser.add_argument("--rounds", type=int, default=10, metavar="N")
    parser.add_argument("--ttl", type=float, default=1.5, metavar="SECONDS", help="the nodes' lease_ttl")
    options = parser.parse_args()
    precompile()
    print(f"{options.resources} resources, 3 nodes, {options.rounds} rounds, lease_ttl {options.ttl:g} s")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}\n")
    print(f"{'milliseconds':<46}{'min':>9}{'median':>9}{'max':>9}{'target':>9}")
    measure(options.resources, options.rounds, options.ttl)
    return 0


if __name__ == "__main__":
    sys.exit(main())
