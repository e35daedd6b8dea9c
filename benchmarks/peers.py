"""
Measures pydrm beside leases of etcd and locks of Redis, which do the same job before the same third party.

    python benchmarks/peers.py [--resources 1000] [--rounds 3] [--only pydrm etcd Redis floor] [--burn N] [--ttl 2]

Three holders share the resources, each a websocket. They start at once, rest, one is killed, comes back, and is stopped
with SIGTERM; the third party's record tells what that cost. The holders of etcd and Redis are in benchmarks/peers/. All
have leases of 2 s, open 64 connections at once and send no pings. The floor is the same connections with nobody to
agree with; instead of a move, one of its holders closes and opens each of its connections. "etcd" has one
server, and "etcd-cluster" three, one for each holder.

It needs pydrm. For etcd it needs the program `etcd` and the package aetcd, for Redis `redis-server`, redis and hiredis.
A peer that lacks something is left out.

To see whether a killed node takes others with it: `--only pydrm --resources 10000 --events "kill -9" --burn 2 --rounds
20`. If more than a third of the resources have moved, another node has lost its lease as well.

Everything shares the cores of this machine. So compare the rows of one run, and look at the column "others": how many
cores were taken by processes that do not belong here.
"""

from __future__ import annotations

import argparse
import os
import platform
import shutil
import signal
import statistics
import sys
import tempfile
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from peers.processes import compile_ahead
from peers.servers import ETCD_CLUSTER
from peers.trial import Figures, Idle, Trial, burning

TTL_S = 2.0
KINDS = ("pydrm", "etcd", ETCD_CLUSTER, "Redis", "floor")
PACKAGES = {"etcd": ("aetcd",), ETCD_CLUSTER: ("aetcd",), "Redis": ("redis", "hiredis")}
EVENTS = {"kill -9": Trial.kill, "join": Trial.join, "stop": Trial.stop}
RECONNECT = "join, stop"  # the floor's row

COLUMNS = (
    *("event", "who", "all held after", "gap, median", "99 %", "longest", "held twice", "moved"),
    *("processor time", "server's", "others"),
)


def main() -> int:
    parser = argparse.ArgumentParser(description="pydrm beside leases of etcd and locks of Redis.")
    parser.add_argument("--resources", type=int, default=1000, metavar="N")
    parser.add_argument("--rounds", type=int, default=3, metavar="N")
    parser.add_argument("--only", nargs="+", choices=KINDS, default=list(KINDS), metavar="NAME")
    parser.add_argument("--events", nargs="*", choices=EVENTS, default=list(EVENTS), metavar="EVENT")
    parser.add_argument("--burn", type=int, default=0, metavar="N", help="run N processes beside that only compute")
    parser.add_argument("--ttl", type=float, default=TTL_S, metavar="SECONDS", help="the lease_ttl of pydrm alone")
    parser.add_argument("--etcd", default="etcd", metavar="PROGRAM")
    parser.add_argument("--redis", default="redis-server", metavar="PROGRAM")
    options = parser.parse_args()
    if "join" in options.events and "kill -9" not in options.events[: options.events.index("join")]:
        parser.error('join comes after "kill -9", because the killed node joins again')
    # The stack is unwound, and so the children end.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    servers = {"etcd": options.etcd, ETCD_CLUSTER: options.etcd, "Redis": options.redis}
    kinds = [kind for kind in options.only if is_there(kind, servers.get(kind))]
    print(f"{options.resources} websockets on 3 nodes, {options.rounds} rounds: medians")
    print(f"leases of {options.ttl:g} s for pydrm, {TTL_S:g} s for the others")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}")
    if not kinds:
        return 1
    compile_ahead()
    figures: dict[tuple[str, str], list[Figures]] = {}
    idle: dict[str, list[Idle]] = {}
    with burning(options.burn):
        for _ in range(options.rounds):
            for kind in kinds:
                measure(kind, options, servers, figures, idle)
    show(kinds, figures, idle)
    return 0


def is_there(kind: str, program: str | None) -> bool:
    """Return whether a peer can run here, and say what it lacks."""
    lacks = [f"the package {name} (pip install {name})" for name in PACKAGES.get(kind, ()) if find_spec(name) is None]
    if program is not None and shutil.which(program) is None:
        lacks.append(f"the program {program}")
    if lacks:
        print(f"{kind} is left out: it needs {' and '.join(lacks)}")
    return not lacks


def measure(
    kind: str,
    options: argparse.Namespace,
    servers: dict[str, str],
    figures: dict[tuple[str, str], list[Figures]],
    idle: dict[str, list[Idle]],
) -> None:
    """Run one peer through all events. It goes no further once not all resources are held."""
    with (
        tempfile.TemporaryDirectory(prefix="pydrm-peers-") as name,
        Trial(kind, options.resources, Path(name), servers, options.ttl if kind == "pydrm" else TTL_S) as trial,
    ):
        found = trial.start()
        figures.setdefault(("start", kind), []).append(found)
        if found.took_s is not None:
            idle.setdefault(kind, []).append(trial.idle())
        events = {RECONNECT: Trial.reconnect} if kind == "floor" else {name: EVENTS[name] for name in options.events}
        for event, act in events.items():
            if found.took_s is None:
                print(f"{kind}: not all resources are held\n{trial.log_tails()}", file=sys.stderr)
                return
            found = act(trial)
            figures.setdefault((event, kind), []).append(found)


def show(kinds: Sequence[str], figures: dict[tuple[str, str], list[Figures]], idle: dict[str, list[Idle]]) -> None:
    print("\nSeconds. The processor time is that of the three holders.\n")
    print("| " + " | ".join(COLUMNS) + " |\n" + "|---" * len(COLUMNS) + "|")
    for event in ("start", *EVENTS, RECONNECT):
        for kind in kinds:
            if found := figures.get((event, kind)):
                print(f"| {event} | {kind} | " + " | ".join(row(found)) + " |")
    print("\n| at rest | processor time, % of a core | server's | MB for each holder |\n|---|---|---|---|")
    for kind, rests in idle.items():
        values = [statistics.median(numbers) for numbers in zip(*map(figures_of, rests), strict=True)]
        print(f"| {kind} | {values[0]:.1f} | {values[1]:.1f} | {values[2]:.0f} |")


def row(rounds: Sequence[Figures]) -> list[str]:
    took = [found.took_s for found in rounds]
    gaps = [sorted(found.gaps_s) or [0.0] for found in rounds]
    counts = [len(found.gaps_s) for found in rounds]
    return [
        f"{statistics.median(seconds for seconds in took if seconds is not None):.2f}" if None not in took else "never",
        *(f"{statistics.median(of[int(part * (len(of) - 1))] for of in gaps):.3f}" for part in (0.5, 0.99, 1.0)),
        str(sum(found.twice for found in rounds)),
        moved
        if (moved := f"{statistics.median(counts):.0f}") == f"{max(counts)}"
        else f"{moved}, at most {max(counts)}",
        f"{statistics.median(found.holders_s for found in rounds):.1f}",
        f"{statistics.median(found.server_s for found in rounds):.1f}",
        f"{statistics.median(found.others for found in rounds):.1f}",
    ]


def figures_of(rest: Idle) -> tuple[float, float, float]:
    return rest.holders, rest.server, rest.resident_mb


if __name__ == "__main__":
    sys.exit(main())
