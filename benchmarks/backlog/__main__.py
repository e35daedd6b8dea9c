"""
Keeps one receiver down while its events go to a `BacklogTable`, and then lets it catch up.

    python -m benchmarks.backlog [--events 500000] [--seed 1]    (needs Linux, PostgreSQL and psycopg)

Three node processes run with default settings, beside ten healthy customers that each get an event per second. The
receiver refuses connections while events of 1 KiB are published for it. When it is back, `webhooks.retry` is called
once. The outage and the catch-up each have a rolling deploy, a `kill -9` of the node that offloads, and a restart of
the database, in a seeded order.

Losses, repeats and delays come from the receivers' records. A healthy event's delay runs from the call of `publish`,
and counts as "during a fault" if that time overlaps one. Progress goes to stderr. The exit code is 1 if an event was
lost.
"""

import argparse
import os
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.peers import servers
from benchmarks.requirements import require
from pydrm.config.config import LEASE_TTL_DEFAULT
from pydrm.core.state.records.events import EVENTS_MAX
from pydrm.testing.ports import Ports
from pydrm.testing.processes.cluster import ProcessCluster
lazy from benchmarks.backlog.trial import Postgres, Trial


def report(trial: Trial) -> int:
    """Print the results, and return the number of lost events."""
    copies, healthy = trial.receivers.copies, trial.receivers.healthy
    lost, healthy_lost = copies.count(0), len(trial.sent) - len(healthy)
    print(
        f"receiver that was down: {len(copies):,} events, {lost:,} lost, {sum(copies) - len(copies) + lost:,} repeats"
    )
    repeats = sum(len(times) - 1 for times in healthy.values())
    print(f"healthy customers: {len(trial.sent):,} events, {healthy_lost:,} lost, {repeats:,} repeats")

    delays: dict[bool, list[float]] = {False: [], True: []}
    for number, (arrived_at, *_) in healthy.items():
        sent_at = trial.sent[number]
        in_fault = any(sent_at < ended_at and arrived_at > began_at for began_at, ended_at in trial.faults)
        delays[in_fault].append(arrived_at - sent_at)
    for in_fault, own in delays.items():
        if len(own) > 1:
            p99, late = statistics.quantiles(own, n=100, method="inclusive")[-1], sum(one >= 1 for one in own)
            figures = f"median {statistics.median(own):.3f} s, 99% {p99:.3f} s, longest {max(own):.3f} s"
            when = "during" if in_fault else "outside"
            print(f"  {when} faults: {figures}; {late} of {len(own)} took a second or more")

    print(f"most events in the table: {trial.offloaded:,}; in the event store: {trial.stored:,}")
    print(f"publishing took {trial.outage_s:.0f} s, and catching up {trial.catch_up_s:.0f} s, with their faults")
    print("peak memory of a node, in MiB:", ", ".join(f"{part}: {mib:.0f}" for part, mib in trial.memory.items()))
    print(f"load average over 5 minutes: {os.getloadavg()[1]:.1f}, on {os.process_cpu_count()} cores")
    return lost + healthy_lost


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure a long outage of one receiver, with a BacklogTable.")
    parser.add_argument("--events", type=int, default=500_000, help="for the receiver that is down")
    parser.add_argument("--rate", type=int, default=2000, help="the most that are published per second")
    parser.add_argument("--store", type=int, default=EVENTS_MAX, help="the events that fit into the event store")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order and the moments of the faults")
    parser.add_argument("--lease-ttl", type=float, default=LEASE_TTL_DEFAULT)
    options = parser.parse_args()
    require("psycopg_pool", programs=[servers.find_postgres()])
    with ExitStack() as stack:
        directory, ports = Path(stack.enter_context(tempfile.TemporaryDirectory())), stack.enter_context(Ports())
        database = Postgres(directory, ports)
        database.start()
        stack.callback(database.stop)
        program = (sys.executable, "-m", "benchmarks.backlog.app", database.dsn, str(options.store))
        cluster = ProcessCluster("abc", lease_ttl_s=options.lease_ttl, even_after_s=None, program=program)
        trial = Trial(options, stack.enter_context(cluster), database, ports)
        try:
            trial.run()
        except TimeoutError as error:
            print(cluster.log_tails(), f"\n{error}", file=sys.stderr)
            report(trial)
            return 1
        return int(report(trial) > 0)


if __name__ == "__main__":
    sys.exit(main())
