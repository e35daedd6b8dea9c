"""
Finds how short a lease can be before healthy nodes lose theirs.

    python -m benchmarks.lease [--ttl 0.5 1 1.5 2] [--resources 1000 10000] [--minutes 60] [--burn 2]

For each number of resources and each `lease_ttl`, an undisturbed cluster of three nodes holds websockets. All clusters
run concurrently, so they share the cores and any background noise. The third party's connection log shows how often a
node lost all its connections, which here only happens at lease expiry.
"""

import argparse
import itertools
import math
import os
import platform
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.peers.trial import Trial, cpu_load
from pydrm.testing.diary import Diary

SLEEP_S = 0.1


def main() -> int:
    parser = argparse.ArgumentParser(description="Find the shortest lease that healthy nodes can keep.")
    parser.add_argument("--ttl", type=float, nargs="+", default=[0.5, 1.0, 1.5, 2.0], metavar="SECONDS")
    parser.add_argument("--resources", type=int, nargs="+", default=[1000], metavar="N", help="per cluster")
    parser.add_argument("--minutes", type=float, default=60.0, metavar="N")
    parser.add_argument("--burn", type=int, default=2, metavar="N", help="run N busy processes in the background")
    options = parser.parse_args()
    # Unwind the stack, so that the child processes are stopped.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    print(f"3 nodes for each row, {options.burn} busy background processes")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}")
    with ExitStack() as stack:
        trials: dict[tuple[int, float], Trial] = {}
        for resources, ttl_s in itertools.product(options.resources, options.ttl):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pydrm-lease-")))
            settings = {"accept_delay_s": 0.0, "accepts_per_s": math.inf, "tls": False, "concurrency": 64}
            trial = stack.enter_context(Trial("pydrm", resources, directory, None, ttl_s, None, **settings))
            if trial.start().took_s is not None:
                trials[resources, ttl_s] = trial
            else:
                print(f"lease_ttl {ttl_s:g}: skipped, because not all {resources} resources were opened\n")
                print(trial.log_tails(), file=sys.stderr, flush=True)
                trial.__exit__()
        if not trials:
            return 1
        stack.enter_context(cpu_load(options.burn))
        watch(trials, options.minutes)
    return 0


def watch(trials: dict[tuple[int, float], Trial], minutes: float) -> None:
    """Print a row for each cluster periodically, for *minutes*."""
    began_s = time.monotonic()
    steps = max(1, round(minutes / 10))
    stall_s = 0.0
    for step in range(1, steps + 1):
        stall_s = max(stall_s, sleep_until(began_s + minutes * 60 * step / steps))
        print(f"\nafter {minutes * step / steps:g} minutes; the machine stalled for {stall_s:.2f} s at most\n")
        print("| resources | lease_ttl | leases lost | longest gap |\n|---|---|---|---|")
        for (number, ttl_s), trial in trials.items():
            connection_log = trial.connection_log()
            resources = {session.resource for session in connection_log.stays()}
            gap_s = max((gap.seconds for gap in connection_log.gaps(resources, began_s)), default=0.0)
            print(f"| {number} | {ttl_s:g} s | {lost(connection_log, began_s)} | {gap_s:.2f} s |", flush=True)


def sleep_until(end_s: float) -> float:
    """Return this process's longest wakeup delay. No lease survives a stall of the whole machine."""
    late_s = 0.0
    while (now_s := time.monotonic()) < end_s:
        time.sleep(SLEEP_S)
        late_s = max(late_s, time.monotonic() - now_s - SLEEP_S)
    return late_s


def lost(connection_log: Diary, since_s: float) -> int:
    """Count how often a node lost all its resources."""
    steps = sorted(
        [(session.from_s, 1, session.node) for session in connection_log.stays()]
        + [(session.until_s, -1, session.node) for session in connection_log.stays() if not session.lasts]
    )
    loads: dict[str, int] = {}
    count = 0
    for at_s, step, node in steps:
        loads[node] = loads.get(node, 0) + step
        count += loads[node] == 0 and at_s >= since_s
    return count


if __name__ == "__main__":
    sys.exit(main())
