"""
Measures how a busy app affects its node.

    python -m benchmarks.busy [--resources 10000] [--seconds 10] [--busy-ms 0.03 0.1 0.3 1 3 inf] [--partition]

Three nodes hold websockets. In each row, the event loop of the leader's app computes continuously, for the given
milliseconds per iteration. Nothing should move. With "inf" the loop never yields, so the node must give up its lease
after `stall_timeout`, 5 s here. With --partition the node is also isolated and must close everything it holds. The
third party's connection log shows the closed connections and any overlaps.
"""

import argparse
import asyncio
import os
import platform
import signal
import sys
import tempfile
import time
from pathlib import Path

from pydrm import ResourceManager
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.witness import Witness

NODES = ("a", "b", "c")
TTL_S = 1.5
TIMEOUT_S = 120.0
# Holds the duration of one loop iteration and of the whole run, in seconds.
LOAD_VARIABLE = "BUSY_LOAD"


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure how a busy app affects its node.")
    parser.add_argument("--resources", type=int, default=10_000, metavar="N")
    parser.add_argument("--seconds", type=float, default=10.0, metavar="N", help="duration of each row")
    parser.add_argument(
        "--busy-ms", "--turns", type=float, nargs="+", default=[0.03, 0.1, 0.3, 1, 3, float("inf")], metavar="MS"
    )
    parser.add_argument("--partition", "--cut", action="store_true", help="isolate the busy node")
    options = parser.parse_args()
    # Unwind the stack, so that the child processes are stopped.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    print(f"{options.resources} websockets on 3 nodes, leases of {TTL_S:g} s, {options.seconds:g} s for each row")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}\n")
    print("| loop iteration | leader changed | closed | held twice | longest overlap |\n|---|---|---|---|---|")
    for iteration_ms in options.busy_ms:
        with tempfile.TemporaryDirectory(prefix="pydrm-busy-") as name, Witness(Path(name)) as witness:
            row = measure(witness, Path(name), iteration_ms / 1000, options)
            print(f"| {iteration_ms:g} ms | " + " | ".join(row) + " |", flush=True)
    return 0


def measure(witness: Witness, directory: Path, iteration_s: float, options: argparse.Namespace) -> list[str]:
    os.environ[LOAD_VARIABLE] = f"{iteration_s} {options.seconds}"
    definitions = witness.resources(options.resources)
    program = (sys.executable, __file__, "node")
    with ProcessCluster(
        NODES,
        resources=definitions,
        lease_ttl_s=TTL_S,
        settings={"stall_timeout": 5},
        directory=directory,
        program=program,
        with_links=options.partition,
    ) as nodes:
        ids = [str(definition["id"]) for definition in definitions]
        if witness.wait_settled(ids, NODES, nodes.start(), timeout_s=TIMEOUT_S) == float("inf"):
            raise SystemExit(f"not all resources are held:\n{nodes.log_tails()}")
        time.sleep(TTL_S)
        leader, began_s = nodes.leader(), time.monotonic()
        os.kill(nodes[leader].pid, signal.SIGUSR1)
        if options.partition:
            nodes.links.isolate(leader)
        connection_log = witness.watch(options.seconds + TTL_S)
        closed = {
            session.resource for session in connection_log.stays() if not session.lasts and session.until_s > began_s
        }
        overlaps = connection_log.overlaps(began_s)
        longest_s = max((overlap.seconds for overlap in overlaps), default=0.0)
        return ["no" if nodes.leader() == leader else "yes", str(len(closed)), str(len(overlaps)), f"{longest_s:.2f} s"]


def set_up(drm: ResourceManager) -> None:
    """Set up each node's app, which starts computing on SIGUSR1."""
    iteration_s, seconds = map(float, os.environ[LOAD_VARIABLE].split())

    def compute(iteration_s: float, end_s: float) -> None:
        until_s = min(time.monotonic() + iteration_s, end_s)
        while time.monotonic() < until_s:
            pass
        if until_s < end_s:
            asyncio.get_running_loop().call_soon(compute, iteration_s, end_s)

    def begin(number: int, frame: object) -> None:
        asyncio.get_running_loop().call_soon_threadsafe(compute, iteration_s, time.monotonic() + seconds)

    signal.signal(signal.SIGUSR1, begin)


def run_node() -> int:
    from pydrm.cli.main import main as pydrm

    sys.argv[1:] = [*sys.argv[2:], "--app", f"{Path(__file__).stem}:set_up"]
    return pydrm()


if __name__ == "__main__":
    sys.exit(run_node() if sys.argv[1:2] == ["node"] else main())
