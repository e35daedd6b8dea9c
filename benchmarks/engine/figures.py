"""The measurements: each runs an operation on the cluster and prints the result beside its target."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.engine.child import SMALL
from benchmarks.engine.cluster import Cluster, Node
from benchmarks.engine.testbed import Testbed, Watch, percentile
from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.commands.request import Request, RequestId

__all__ = ["LEASE_TTL_S", "add", "commands", "idle", "latency", "leader", "resources", "restart", "workers"]

LEASE_TTL_S = 2.0
LATENCY: Mapping[str, Any] = {"count": 500, "seconds": 4.0}
WINDOWS = (256, 2000)
FLOOD_S = 3.0
RESOURCES = 50_000
OPENED_RESOURCES = 10_000
RESOURCE_COMMANDS = 16  # concurrent
IDLE_S = 20.0
WORKERS = 50
WORKERS_LEASE_TTL_S = 10.0
ADDS = 50
PAUSE_S = 2.0  # for the startup work after the nodes have connected

TUNED = {"raftMinTimeout": 0.3, "raftMaxTimeout": 0.6, "appendEntriesPeriod": 0.09, "appendEntriesUseBatch": False}
BASELINES: Mapping[str, Mapping[str, Any]] = {"PySyncObj alone": {}, "PySyncObj alone, tuned": TUNED}


def latency(testbed: Testbed) -> None:
    testbed.head("one small command at a time: ms until it is applied")
    with pydrm_cluster(testbed) as cluster:
        for origin, node in (("leader", cluster.leader()), ("follower", cluster.followers()[0])):
            took, watch = watched(testbed, cluster, partial(node.call, "latency", **LATENCY))
            show_percentiles(testbed, f"from the {origin}", took, ("<= 3", "<= 10"), watch)
    size = entry_bytes()
    synced = [fdatasyncs(testbed.directory / "synced", size) for _ in range(testbed.rounds)]
    show_percentiles(testbed, f"the disk alone: write and fdatasync of {size} bytes", synced)
    for name, conf in BASELINES.items():
        with testbed.cluster("baseline", conf=conf) as cluster:
            for origin, node in (("leader", cluster.leader()), ("follower", cluster.followers()[0])):
                took = [node.call("latency", **LATENCY) for _ in range(testbed.rounds)]
                show_percentiles(testbed, f"{name}, from the {origin}", took)


def commands(testbed: Testbed) -> None:
    testbed.head("many concurrent small commands: commands/s")
    for core in ("real", "noop"):
        with pydrm_cluster(testbed, core=core) as cluster:
            title = "" if core == "real" else "no-op core: "
            target = ">= 15,000" if core == "real" else ""
            for origin, node in (("leader", cluster.leader()), ("follower", cluster.followers()[0])):
                for window in WINDOWS:
                    load = {"window": window, "seconds": FLOOD_S}
                    rates, watch = watched(testbed, cluster, partial(node.call, "commands", **load))
                    testbed.show(f"{title}{window:,} from the {origin}", rates, target, watch)
    with pydrm_cluster(testbed) as cluster:
        load = {"window": WINDOWS[-1], "seconds": FLOOD_S}
        node = cluster.leader()
        rates, watch = watched(testbed, cluster, partial(node.call, "adds", **load))
        testbed.show(f"{WINDOWS[-1]:,} from the leader, each adds one resource", rates, "", watch)
    for name, conf in BASELINES.items():
        with testbed.cluster("baseline", conf=conf) as cluster:
            node = cluster.leader()
            rates = [node.call("commands", window=WINDOWS[-1], seconds=FLOOD_S) for _ in range(testbed.rounds)]
            testbed.show(f"{name}: {WINDOWS[-1]:,} from the leader", rates)


def resources(testbed: Testbed) -> None:
    testbed.head(f"resources added in commands of 500, {RESOURCE_COMMANDS} in flight: resources/s")
    for title, role, core, count, target in (
        ("from the leader", "engine", "real", RESOURCES, ">= 30,000"),
        ("no-op core: from the leader", "engine", "noop", RESOURCES, ""),
        ("drm.add on the leader, while all are opened", "manager", "real", OPENED_RESOURCES, ""),
    ):
        load = {"count": count, "window": RESOURCE_COMMANDS}
        with pydrm_cluster(testbed, role, core=core) as cluster:
            node = cluster.leader()
            rates, watch = watched(testbed, cluster, partial(node.call, "resources", **load))
            testbed.show(title, rates, target, watch)
    for name, conf in BASELINES.items():
        with testbed.cluster("baseline", conf=conf) as cluster:
            node = cluster.leader()
            load = {"count": RESOURCES, "window": RESOURCE_COMMANDS}
            rates = [node.call("resources", **load) for _ in range(testbed.rounds)]
            testbed.show(f"{name}: from the leader", rates)


def idle(testbed: Testbed) -> None:
    testbed.head("a node that only renews its lease: % of a core")
    with pydrm_cluster(testbed, "manager") as cluster:
        time.sleep(PAUSE_S)
        nodes = [cluster.leader(), *cluster.followers()]
        spent = [cpu_percents(nodes, IDLE_S) for _ in range(testbed.rounds)]
        # The probe wakes up more often than the node does, so it runs only outside of the measurement.
        _, watch = watched(testbed, cluster, partial(time.sleep, PAUSE_S))
        testbed.show("leader", [percents[0] for percents in spent], "<= 1.5", watch)
        testbed.show("follower", [percent for percents in spent for percent in percents[1:]], "<= 1.5")
    for name, conf in BASELINES.items():
        with testbed.cluster("baseline", conf=conf) as cluster:
            time.sleep(PAUSE_S)
            nodes = [cluster.leader(), *cluster.followers()]
            spent = [cpu_percents(nodes, IDLE_S) for _ in range(testbed.rounds)]
            testbed.show(f"{name}: leader", [percents[0] for percents in spent])


def workers(testbed: Testbed) -> None:
    testbed.head(f"{WORKERS} non-voting nodes and three voters, lease_ttl {WORKERS_LEASE_TTL_S:.0f} s: % of a core")
    with testbed.cluster("engine", lease_ttl_s=WORKERS_LEASE_TTL_S) as cluster:
        cluster.add_process("w", "workers", lease_ttl_s=WORKERS_LEASE_TTL_S, count=WORKERS)
        time.sleep(PAUSE_S)
        nodes = [cluster.leader(), *cluster.followers()]
        spent = [cpu_percents(nodes, IDLE_S) for _ in range(testbed.rounds)]
        _, watch = watched(testbed, cluster, partial(time.sleep, PAUSE_S))
        testbed.show("leader", [percents[0] for percents in spent], "<= 10", watch)
        testbed.show("follower", [percent for percents in spent for percent in percents[1:]])


def leader(testbed: Testbed) -> None:
    testbed.head("kill -9 of the leader: ms until another node applies a new command")
    with pydrm_cluster(testbed) as cluster:
        took_ms = []
        watch = Watch()
        for _ in range(testbed.rounds):
            time.sleep(PAUSE_S)
            victim, survivors = cluster.leader(), cluster.followers()
            with watch.over(survivors):
                killed_s = victim.kill()
                for node in survivors:
                    node.send("one")
                took_ms.append((min(node.receive() for node in survivors) - killed_s) * 1000)
            victim.start()
            victim.receive()
        testbed.show("a new leader", took_ms, "<= 700", watch)


def add(testbed: Testbed) -> None:
    testbed.head("one drm.add: ms; the handler opens immediately")
    with pydrm_cluster(testbed, "manager") as cluster:
        for origin, node in (("leader", cluster.leader()), ("follower", cluster.followers()[0])):
            rounds, watch = watched(testbed, cluster, partial(adds, cluster, node))
            testbed.show(
                f"acknowledged on the {origin}, median", [percentile(acked, 50) for acked, _ in rounds], "", watch
            )
            testbed.show("and open on its holder, median", [percentile(opened, 50) for _, opened in rounds], "<= 10")
            testbed.show("and open on its holder, 99 %", [percentile(opened, 99) for _, opened in rounds])


def restart(testbed: Testbed) -> None:
    count = testbed.restart_resources
    testbed.head(f"a follower is killed and restarted, {count:,} resources")
    with pydrm_cluster(testbed, probe=True) as cluster:
        adding = cluster.leader()
        for start in range(0, count, RESOURCES):
            part = {"count": min(RESOURCES, count - start), "window": RESOURCE_COMMANDS}
            adding.call("resources", timeout_s=600, **part)
        victim = cluster.followers()[0]
        ready_s, resident_mb = [], []
        watch = Watch()
        for _ in range(testbed.rounds):
            victim.kill()
            started_s = victim.start()
            ready_s.append(victim.receive(timeout_s=600) - started_s)
            watch.record(victim.call("watched"))
            resident_mb.append(victim.resident_bytes() / 1e6)
        # The targets apply to a million resources.
        testbed.show("ready again: s", ready_s, "<= 15" if count >= 1_000_000 else "", watch)
        testbed.show("memory after the restart: MB resident", resident_mb, "<= 1,000" if count >= 1_000_000 else "")


def pydrm_cluster(testbed: Testbed, role: str = "engine", **settings: Any) -> Cluster:
    return testbed.cluster(role, lease_ttl_s=LEASE_TTL_S, **settings)


def watched[T](testbed: Testbed, cluster: Cluster, measure: Callable[[], T]) -> tuple[list[T], Watch]:
    """Return the results of *measure* in each round, and how long the loops were blocked meanwhile."""
    watch = Watch()
    values = []
    for _ in range(testbed.rounds):
        with watch.over(cluster.nodes.values()):
            values.append(measure())
    return values, watch


def show_percentiles(
    testbed: Testbed,
    label: str,
    rounds: Sequence[Sequence[float]],
    targets: tuple[str, str] = ("", ""),
    watch: Watch | None = None,
) -> None:
    testbed.show(f"{label}, median", [percentile(values, 50) for values in rounds], targets[0], watch)
    testbed.show(f"{label}, 99 %", [percentile(values, 99) for values in rounds], targets[1])


def entry_bytes() -> int:
    """
    Return the approximate size of one small command in the write-ahead log, including record and batch headers.
    """
    return len(encode_entry([encode_request(Request(SMALL, RequestId("a", 1, 1, 1)))])) + 45


def fdatasyncs(path: Path, size: int) -> list[float]:
    took_ms = []
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    try:
        for _ in range(LATENCY["count"]):
            began_s = time.monotonic()
            os.write(descriptor, bytes(size))
            os.fdatasync(descriptor)
            took_ms.append((time.monotonic() - began_s) * 1000)
    finally:
        os.close(descriptor)
    return took_ms


def cpu_percents(nodes: Sequence[Node], seconds: float) -> list[float]:
    before = [(time.monotonic(), node.cpu_s()) for node in nodes]
    time.sleep(seconds)
    after = [(time.monotonic(), node.cpu_s()) for node in nodes]
    return [(b[1] - a[1]) / (b[0] - a[0]) * 100 for a, b in zip(before, after, strict=True)]


def adds(cluster: Cluster, node: Node) -> tuple[list[float], list[float]]:
    """
    Add resources on *node*, one after the other; return the ms until each was acknowledged, and until it was open.
    """
    requests = {}
    for number in range(ADDS):
        id = f"{node.name}-{time.monotonic_ns()}-{number}"
        requests[id] = node.call("add", id=id)
        time.sleep(0.03)  # until the holder has reported
    opened = {id: at_s for seen in cluster.call_all("opened") for id, at_s in seen.items()}
    acknowledged_ms = [(acked_s - requested_s) * 1000 for requested_s, acked_s in requests.values()]
    open_ms = [(max(acked_s, opened[id]) - requested_s) * 1000 for id, (requested_s, acked_s) in requests.items()]
    return acknowledged_ms, open_ms
