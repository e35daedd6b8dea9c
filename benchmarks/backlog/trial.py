"""`Trial`: one outage and its catch-up on three nodes, with the faults and the measurements."""

import argparse
import contextlib
import random
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path

import psycopg

from benchmarks.backlog.receivers import Receivers
from benchmarks.peers import servers
from pydrm import Client, DrmError, Resource, Webhook
from pydrm.integrations.postgres import BacklogTable
from pydrm.testing.ports import Ports
from pydrm.testing.processes.cluster import ProcessCluster

CUSTOMERS, HEALTHY_PER_S = 10, 10
# Each phase has a fault in the middle of each of its first three parts.
PARTS = 4
_PATIENCE_S = 180
_PROGRESS_S = 10


class Postgres:
    """A new server, which syncs its commits to disk."""

    def __init__(self, directory: Path, ports: Ports) -> None:
        [(port, self._command)] = servers.commands(servers.POSTGRES, servers.find_postgres(), directory, ports).items()
        self.dsn, self._directory = f"host=127.0.0.1 port={port} user=postgres", directory

    def start(self) -> None:
        user = servers.user(servers.POSTGRES)
        self._process = subprocess.Popen(self._command, user=user, cwd=self._directory, stderr=subprocess.DEVNULL)
        while psycopg.pq.PGconn.ping(self.dsn.encode()) != psycopg.pq.Ping.OK:
            if self._process.poll() is not None:
                sys.exit(f"PostgreSQL did not start: {self._command}")
            time.sleep(0.05)

    def stop(self) -> None:
        """Shut down as `pg_ctl restart` does, which ends all sessions."""
        self._process.send_signal(signal.SIGINT)
        self._process.wait()


class Trial:
    """
    Attributes:
        sent: When `publish` was first called for each event of the healthy customers.
        faults: When each fault began, and when the cluster had recovered from it.
        memory: By part of the run, the highest resident size of any node, in MiB.
        offloaded, stored: The most events that the table and the event store were seen to have.
    """

    def __init__(self, options: argparse.Namespace, cluster: ProcessCluster, database: Postgres, ports: Ports) -> None:
        self.receivers = Receivers(options.events)
        self.client = Client(list(cluster.admins.values()))
        self.sent: list[float] = []
        self.faults: list[tuple[float, float]] = []
        self.memory: dict[str, float] = defaultdict(float)
        self.offloaded = self.stored = 0
        self.outage_s = self.catch_up_s = 0.0
        self._options, self._cluster, self._database = options, cluster, database
        self._random = random.Random(options.seed)
        self._ports = {"down": ports.reserve(), "healthy": ports.reserve()}
        self._part, self._is_over = "start", threading.Event()
        self._began_at = time.monotonic()

    def run(self) -> None:
        self._start()
        with ThreadPoolExecutor() as threads:
            background = [threads.submit(self._publish_healthy, threads), threads.submit(self._watch)]
            try:
                self.outage_s = self._phase("outage", self._allow_publishing, self._published)
                self._wait("the last events to be offloaded", self._has_room)
                self.receivers.listen(self._ports["down"])
                self._wait("the retry", lambda: self.client.webhooks.retry("down"))
                allow = partial(setattr, self.receivers, "slow_from")
                self.catch_up_s = self._phase("catch-up", allow, lambda: self.receivers.distinct)
            finally:
                self._is_over.set()
            for task in background:
                task.result()
        self._wait("empty backlogs", lambda: not self.client.webhooks.backlogs())

    def _start(self) -> None:
        self._cluster.start()
        self._cluster.wait_ready(timeout_s=_PATIENCE_S)
        self.receivers.listen(self._ports["healthy"])
        ids = {"down": "down", **{f"healthy-{number}": "healthy" for number in range(CUSTOMERS)}}
        fields = {"secret": "whsec_" + "0" * 32, "allow": ["127.0.0.1/32"]}
        webhooks = [
            Webhook(id, url=f"http://127.0.0.1:{self._ports[at]}/", topics=id, **fields) for id, at in ids.items()
        ]
        self._wait("the resources", lambda: self.client.add(BacklogTable.resource, *webhooks))
        self._wait("the cluster", self._is_healthy)

    def _phase(self, name: str, allow: Callable[[int], None], done: Callable[[], int]) -> float:
        """Let the work proceed part by part, with the faults in a seeded order. Return how long that took."""
        began_at, events = time.monotonic(), self._options.events
        faults = self._random.sample([self._deploy, self._kill, self._restart_database], 3)
        for part, fault in enumerate([*faults, None], 1):
            self._part, end = f"{name} {part}/{PARTS}", events * part // PARTS
            allow(end)
            if fault is not None:
                self._advance(done, end - int(events / PARTS * self._random.uniform(0.4, 0.8)))
                self._suffer(fault)
            self._advance(done, end)
        return time.monotonic() - began_at

    def _allow_publishing(self, until: int) -> None:
        self._wait("room in the event store", self._has_room)
        publisher = Resource("publisher", kind="publisher", until=until, rate=self._options.rate)
        self._wait("the publisher", lambda: self.client.add(publisher))

    def _published(self) -> int:
        return self.client.get_checkpoint("publisher") or 0

    def _has_room(self) -> bool:
        return self.client.status()["event_store"]["events"] < self._options.store / 4

    # --- faults

    def _suffer(self, fault: Callable[[], None]) -> None:
        began_at = time.monotonic()
        self._say(fault.__doc__)
        fault()
        self._wait("the cluster to recover", self._is_healthy)
        self.faults.append((began_at, time.monotonic()))
        self._say(f"recovered after {time.monotonic() - began_at:.0f} s")

    def _deploy(self) -> None:
        """rolling deploy"""
        for name in self._random.sample(self._cluster.names, 3):
            self._cluster[name].terminate()
            self._cluster[name].wait(timeout_s=_PATIENCE_S)
            self._restart(name)

    def _kill(self) -> None:
        """kill -9 of the node that offloads"""

        def holder() -> str | None:
            return self.client.resource(BacklogTable.resource.id)["holder"]

        name = self._wait("a holder", holder)
        self._cluster[name].kill()
        self._wait("the takeover", lambda: holder() not in (name, None))
        self._restart(name)

    def _restart_database(self) -> None:
        """restart of the database"""
        self._database.stop()
        time.sleep(2)
        self._database.start()

    def _restart(self, name: str) -> None:
        self._cluster.start(name)
        self._cluster.wait_ready(name, timeout_s=_PATIENCE_S)

    def _is_healthy(self) -> bool:
        rows = [row for row in self.client.resources() if row["id"] != "down"]
        return self.client.status()["health"] == "healthy" and all(row["state"] == "open" for row in rows)

    # --- in the background

    def _publish_healthy(self, threads: ThreadPoolExecutor) -> None:
        """Publish at a steady rate. Each event has its own call, so a slow one hides no other's delay."""
        calls = []
        for number in count():
            if self._is_over.wait(1 / HEALTHY_PER_S):
                break
            self.sent.append(time.monotonic())
            publish = partial(self.client.publish, f"healthy-{number % CUSTOMERS}", number, event_id=f"h{number}")
            calls.append(threads.submit(self._wait, "a healthy customer's publish", publish))
        for call in calls:
            call.result()

    def _watch(self) -> None:
        said_at = time.monotonic()
        while not self._is_over.wait(1):
            self.memory[self._part] = max(self.memory[self._part], *map(self._resident_mib, self._cluster.names))
            with contextlib.suppress(DrmError):
                store = self.client.status()["event_store"]
                self.offloaded, self.stored = max(self.offloaded, store["offloaded"]), max(self.stored, store["events"])
                if time.monotonic() >= said_at + _PROGRESS_S:
                    said_at = time.monotonic()
                    self._say(
                        f"{self._published():,} published, {store['events']:,} in the store, "
                        f"{store['offloaded']:,} offloaded, {self.receivers.distinct:,} received"
                    )

    def _resident_mib(self, name: str) -> float:
        with contextlib.suppress(OSError):
            return int(Path(f"/proc/{self._cluster[name].pid}/statm").read_text().split()[1]) / 256
        return 0.0

    # --- waiting

    def _advance(self, done: Callable[[], int], target: int) -> None:
        """Wait until *done* returns *target*, for as long as it increases."""
        reached = -1
        while reached < target:
            [reached] = self._wait("progress", partial(_above, done, reached))

    def _wait[T](self, what: str, condition: Callable[[], T | None]) -> T:
        """Return the first true result of *condition*. Raises TimeoutError."""
        deadline = time.monotonic() + _PATIENCE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(DrmError):
                if result := condition():
                    return result
            time.sleep(0.2)
        raise TimeoutError(f"waited {_PATIENCE_S} s for {what}")

    def _say(self, text: str | None) -> None:
        print(f"{time.monotonic() - self._began_at:5.0f} s  {self._part}: {text}", file=sys.stderr, flush=True)


def _above(done: Callable[[], int], reached: int) -> Sequence[int]:
    time.sleep(0.2)
    now = done()
    return [now] if now > reached else []
