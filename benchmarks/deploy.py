"""
Counts the connections that a deploy costs a third party, and compares them with the minimum.

    python -m benchmarks.deploy [--nodes 3] [--resources 1000] [--surge]    (with pydrm installed)

Each node in turn is stopped with SIGTERM and restarted. Once the load is balanced, the third party's connections are
counted. The minimum for R resources on N nodes is R (1 + 2/N), with at most two per resource. With `--surge` a new node
joins before each old one stops, and the minimum is R. The surge nodes are non-voting; three additional voters hold
nothing.

The exit code is 0 if the count is within 1% of the minimum, else 1.
"""

import argparse
import sys
import tempfile
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness

TIMEOUT_S = 120.0
TOLERANCE = 0.01


class Deploy:
    """A cluster with R resources that N nodes share."""

    def __init__(self, cluster: ProcessCluster, witness: Witness, resources: Collection[str]) -> None:
        self._cluster = cluster
        self._witness = witness
        self._resources = resources

    def settle(self, nodes: Collection[str], since_s: float) -> None:
        """Wait until *nodes* share the resources evenly."""
        # Otherwise rebalancing would wait for `even_after`.
        response = self._cluster[self._cluster.running()[0]].cli("balance")
        if response.exit_code or not self._witness.wait_settled(
            self._resources, nodes, since_s, timeout_s=TIMEOUT_S
        ) < float("inf"):
            raise SystemExit(f"not balanced after {TIMEOUT_S:.0f} s: {response.stderr}\n{self._cluster.log_tails()}")

    def stop(self, name: str) -> float:
        """Send SIGTERM to *name* and wait for it to exit. Return the time of the signal."""
        stopped_s = self._cluster[name].terminate()
        self._cluster[name].wait(timeout_s=TIMEOUT_S)
        return stopped_s

    def start(self, name: str) -> float:
        started_s = self._cluster.start(name)
        self._cluster.wait_ready(name, timeout_s=TIMEOUT_S)
        return started_s

    def connections(self, since_s: float) -> Counter[str]:
        """Return the number of connections per resource since *since_s*."""
        overlaps = self._witness.diary().overlaps()
        if overlaps:
            raise SystemExit("held twice: " + "; ".join(map(str, overlaps[:5])))
        return Counter(session.resource for session in self._witness.diary().opened(since_s))


@contextmanager
def testbed(voters: Collection[str], resources: int) -> Iterator[tuple[ProcessCluster, Deploy]]:
    with tempfile.TemporaryDirectory() as name, Witness(Path(name)) as witness:
        definitions = witness.resources(resources)
        ids = [str(definition["id"]) for definition in definitions]
        # With the default `even_after`.
        with ProcessCluster(list(voters), resources=definitions, directory=Path(name), even_after_s=None) as cluster:
            yield cluster, Deploy(cluster, witness, ids)


def in_place(nodes: int, resources: int) -> Counter[str]:
    names = [f"n{number}" for number in range(1, nodes + 1)]
    with testbed(names, resources) as (cluster, deploy):
        started_s = cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        deploy.settle(names, started_s)
        began_s = 0.0
        for name in reversed(names):
            stopped_s = deploy.stop(name)
            began_s = began_s or stopped_s
            deploy.start(name)
        deploy.settle(names, began_s)
        return deploy.connections(began_s)


def surge(nodes: int, resources: int) -> Counter[str]:
    voters = ["v1", "v2", "v3"]
    old, new = ([f"{age}{number}" for number in range(1, nodes + 1)] for age in ("old", "new"))
    with testbed(voters, resources) as (cluster, deploy):
        started_s = cluster.start()
        for name in old:
            cluster.add_worker(name)
            cluster.start(name)
        cluster.wait_ready(*voters, *old, timeout_s=TIMEOUT_S)
        for name in voters:
            response = cluster[voters[0]].cli("drain", name)
            if response.exit_code:
                raise SystemExit(f"{name} cannot be drained: {response.stderr}")
        deploy.settle(old, started_s)
        began_s = 0.0
        for before, after in zip(old, new, strict=True):
            cluster.add_worker(after)
            started_s = deploy.start(after)
            began_s = began_s or started_s
            deploy.stop(before)
        deploy.settle(new, began_s)
        return deploy.connections(began_s)


def main() -> int:
    parser = argparse.ArgumentParser(description="Compare the reconnects of a deploy with the minimum.")
    parser.add_argument("--nodes", type=int, default=3, metavar="N")
    parser.add_argument("--resources", type=int, default=1000, metavar="R")
    parser.add_argument("--surge", action="store_true", help="a new node joins before each old one stops")
    options = parser.parse_args()
    if options.nodes < 2:
        parser.error("a deploy needs at least two nodes")
    opened = (surge if options.surge else in_place)(options.nodes, options.resources)
    bound = options.resources * (1.0 if options.surge else 1 + 2 / options.nodes)
    times = Counter(opened.values())
    print(
        f"{options.resources} resources on {options.nodes} nodes, {'surge' if options.surge else 'restarted in place'}"
    )
    print(f"connections opened:  {opened.total()}")
    print(f"theoretical minimum: {bound:.0f}")
    print("connections per resource: " + ", ".join(f"{count} have {number}" for number, count in sorted(times.items())))
    return 0 if abs(opened.total() - bound) <= TOLERANCE * bound else 1


if __name__ == "__main__":
    sys.exit(main())
