"""
Compares the engine with plain PySyncObj and with raw disk writes on the same machine.

    python -m benchmarks.engine [--rounds 3] [--only NAME ...] [--resources 100000]    (with pydrm installed)

    latency    one small command at a time, from the leader and from a follower
    commands   many concurrent small commands
    resources  resources, added in commands of 500
    idle       the cost of a node that only renews its lease
    workers    the load that fifty non-voting nodes put on the voters
    leader     the time from killing the leader until another node applies something new
    add        one `drm.add`: the time until it is acknowledged, and until the holder has opened the resource
    restart    the time that a node takes to rejoin a cluster with many resources

Three node processes and this script share the machine's cores and disk, so the results only show the order of
magnitude. They measure Raft: except in `idle`, `add` and one row of `resources`, the nodes renew their leases but run
no agent, so no resource is opened.
"""

import argparse
import os
import platform
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks.engine import baseline, child, figures
from benchmarks.engine.cluster import CHILD
from benchmarks.engine.testbed import Testbed

FIGURES: dict[str, Callable[[Testbed], None]] = {
    "latency": figures.latency,
    "commands": figures.commands,
    "resources": figures.resources,
    "idle": figures.idle,
    "workers": figures.workers,
    "leader": figures.leader,
    "add": figures.add,
    "restart": figures.restart,
}


def main() -> int:
    if sys.argv[1:2] == [CHILD]:
        return baseline.main() if sys.argv[2] == "baseline" else child.main()
    parser = argparse.ArgumentParser(description="Measure the Raft engine.")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="the number of measurements")
    parser.add_argument("--only", nargs="+", choices=FIGURES, default=list(FIGURES), metavar="NAME")
    parser.add_argument("--resources", type=int, default=100_000, metavar="N", help="for `restart`")
    options = parser.parse_args()
    # Unwind the stack, so that the child processes are stopped.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    print(f"3 nodes on loopback, lease_ttl {figures.LEASE_TTL_S:.0f} s, {options.rounds} rounds")
    print(f"{os.cpu_count()} CPUs, {platform.machine()}, {platform.system()}, Python {platform.python_version()}")
    with tempfile.TemporaryDirectory(prefix="pydrm-benchmark-") as name:
        testbed = Testbed(Path(name), options.rounds, options.resources)
        for only in options.only:
            FIGURES[only](testbed)
    return 0


if __name__ == "__main__":
    sys.exit(main())
