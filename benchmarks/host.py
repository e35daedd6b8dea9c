"""
Measures what a node costs the web app in whose process it runs.

    python -m benchmarks.host [--resources 0 3000] [--requests 8000] [--rounds 3] [--route async|sync] [--untuned]
                              [--threshold 20000]

The app is FastAPI under uvicorn. Each request parses an XML document into a tree with reference cycles, as an ORM or an
HTML parser would build. One client sends requests back to back. The baseline is the same app without pydrm; in the
other rows its process is also one of three voters, and holds all websockets. Each round starts a new process per row.
The rows alternate in short batches of requests, because the speed of a shared machine drifts by more than the target.

The last rows repeat the app alone and the most resources with `gc.set_threshold`. Full collections are rare and long,
so a run with only a few of them says little.
"""

import argparse
import contextlib
import gc
import http.client
import json
import os
import platform
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from benchmarks.requirements import require

TIMEOUT_S = 120.0
SAMPLES = 100
WARM_UP_REQUESTS = 100
DOCUMENT = "<r>" + "".join(f'<i id="{i}"><t>title {i}</t><p>{i}.5</p></i>' for i in range(100)) + "</r>"

MEMORY_TARGET_MB = 20
CPU_TARGET_PERCENT = 5
QUIET_CORE_PERCENT = 80


class Cost(NamedTuple):
    """
    Attributes:
        memory_mb: The median resident memory during the requests.
        growth_mb: The highest memory in the second half of the requests, minus that in the first half.
        cpu_ms: The CPU time of the whole process, per request.
        cpu_percent: How much more that is than for the app alone in the same round.
        core_percent: How much of a core the process got during the requests.
        collections: The number of full garbage collections.
        collection_ms: Their mean CPU time.
    """

    memory_mb: float
    growth_mb: float
    cpu_ms: float
    cpu_percent: float
    core_percent: float
    collections: float
    collection_ms: float


class Row(NamedTuple):
    """One process. *resources* is None for the app alone, and *threshold* is 0 for Python's default."""

    resources: int | None
    threshold: int = 0

    def __str__(self) -> str:
        name = {None: "the app alone", 0: "an idle node"}.get(self.resources, f"{self.resources} resources")
        return f"{name}, threshold {self.threshold}" if self.threshold else name


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure a node's overhead in a web app that creates cyclic garbage.")
    parser.add_argument("--resources", type=int, nargs="+", default=[0, 3000], metavar="N")
    parser.add_argument("--requests", type=int, default=8000, metavar="N", help="in each round")
    parser.add_argument("--rounds", type=int, default=3, metavar="N")
    parser.add_argument("--route", choices=["async", "sync"], default="async", help="sync runs in a thread pool")
    parser.add_argument("--untuned", action="store_true", help="set tune_interpreter = false")
    parser.add_argument("--threshold", type=int, default=20_000, metavar="N", help="0 omits those rows")
    options = parser.parse_args()
    require("fastapi", "uvicorn")
    # Unwind the stack, so that the child processes are stopped.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    print(f"{options.requests} requests to the {options.route} route, medians of {options.rounds} rounds")
    print(f"{os.cpu_count()} cores, {platform.machine()}, {platform.system()}, Python {platform.python_version()}\n")

    rows = [Row(resources) for resources in (None, *options.resources)]
    rows += [Row(resources, options.threshold) for resources in (None, max(options.resources))]
    costs: dict[Row, list[Cost]] = {row: [] for row in rows}
    for _ in range(options.rounds):
        with contextlib.ExitStack() as running:
            apps = [running.enter_context(started(row, tunes=not options.untuned)) for row in costs]
            for rounds, cost in zip(costs.values(), measure(apps, f"/{options.route}", options.requests), strict=True):
                rounds.append(cost)

    print(
        "| | memory | above the app alone | growth | CPU time per request | above the app alone (range) | of a core "
        "| full collections |"
    )
    print("|---|---|---|---|---|---|---|---|")
    baseline = Cost(*map(median, zip(*costs[Row(None)], strict=True)))
    for row, rounds in costs.items():
        cost = Cost(*map(median, zip(*rounds, strict=True)))
        percents = [one.cpu_percent for one in rounds]
        print(
            f"| {row} | {cost.memory_mb:.0f} MB | {cost.memory_mb - baseline.memory_mb:+.1f} MB "
            f"| {cost.growth_mb:+.1f} MB | {cost.cpu_ms:.2f} ms "
            f"| {cost.cpu_percent:+.1f} % ({min(percents):+.1f} to {max(percents):+.1f}) | {cost.core_percent:.0f} % "
            f"| {cost.collections:.0f} of {cost.collection_ms:.0f} ms |"
        )
    print(
        f"\nTargets: an idle node adds at most {MEMORY_TARGET_MB} MB and {CPU_TARGET_PERCENT} %. Memory must not grow."
    )
    if baseline.core_percent < QUIET_CORE_PERCENT:
        print("The machine was busy. A node's cost is per second, so fewer requests shared it, and it looks higher.")
    return 0


Get = Callable[[str], Any]


def measure(apps: list[Get], route: str, requests: int) -> list[Cost]:
    """Return the cost of each of *apps*, of which the first is the baseline."""
    for get in apps:
        batch(get, route, WARM_UP_REQUESTS)
        get("/collections")
    interleaved = [[batch(get, route, max(requests // SAMPLES, 1)) for get in apps] for _ in range(SAMPLES)]
    costs, baseline_ms = [], sum(turn[0][1] for turn in interleaved)
    for get, *batches in zip(apps, *interleaved, strict=True):
        memory_mb, cpu_ms, wall_ms = zip(*batches, strict=True)
        growth_mb = max(memory_mb[SAMPLES // 2 :]) - max(memory_mb[: SAMPLES // 2])
        # Sums, because a median would leave out the batches with a full collection.
        percents = 100 * (sum(cpu_ms) / baseline_ms - 1), 100 * sum(cpu_ms) / sum(wall_ms)
        collections_ms = get("/collections")
        collections = len(collections_ms), sum(collections_ms) / max(len(collections_ms), 1)
        costs.append(Cost(median(memory_mb), growth_mb, sum(cpu_ms) / SAMPLES, *percents, *collections))
    return costs


def batch(get: Get, route: str, requests: int) -> tuple[float, float, float]:
    """Send *requests*, and return the app's memory in MB and its CPU and wall time per request in ms."""
    before = get("/usage")
    for _ in range(requests):
        get(route)
    after = get("/usage")
    cpu_ms, wall_ms = (1000 * (after[clock] - before[clock]) / requests for clock in ("cpu_s", "wall_s"))
    return after["memory_mb"], cpu_ms, wall_ms


def started(row: Row, *, tunes: bool) -> contextlib.AbstractContextManager[Get]:
    if row.resources is None:
        return web_app(None, row.threshold)
    return with_node(row.resources, row.threshold, tunes=tunes)


@contextlib.contextmanager
def with_node(resources: int, threshold: int, *, tunes: bool) -> Iterator[Get]:
    """Run the app as node a of a cluster, and check afterwards that it held all *resources* throughout."""
    # Imported here, because the app alone runs this file too.
    from pydrm import Client, Resource
    from pydrm.config.config import LEASE_TTL_DEFAULT
    from pydrm.testing.processes import ProcessCluster
    from pydrm.testing.witness import Witness

    with (
        tempfile.TemporaryDirectory(prefix="pydrm-host-") as name,
        Witness(Path(name)) as witness,
        ProcessCluster("abc", lease_ttl_s=LEASE_TTL_DEFAULT, directory=Path(name)) as cluster,
    ):
        labels = {"app": "web"}
        settings = cluster.settings("a") | {"data_dir": f"{name}/web", "labels": labels, "tune_interpreter": tunes}
        del settings["admin"]
        cluster.start("b", "c")
        with web_app(settings, threshold) as get:
            cluster.wait_ready("b", "c", timeout_s=TIMEOUT_S)
            while not get("/joined"):
                time.sleep(0.1)
            if resources:
                definitions = [Resource.from_dict({**one, "requires": labels}) for one in witness.resources(resources)]
                Client(cluster.admins["b"], timeout=TIMEOUT_S).add(*definitions)
            if not witness.wait_until(
                lambda connection_log: len(connection_log.held()) == resources, timeout_s=TIMEOUT_S
            ):
                raise SystemExit(f"not all resources are held:\n{cluster.log_tails()}")
            began_s = time.monotonic()
            yield get
            if closed := sum(not session.lasts and session.until_s > began_s for session in witness.diary().stays()):
                print(f"{closed} connections were closed during a round with {resources} resources", flush=True)


@contextlib.contextmanager
def web_app(settings: dict[str, Any] | None, threshold: int) -> Iterator[Get]:
    """Run the app in a new process, with a node if it has *settings*, and yield a function that requests a path."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        command = [sys.executable, "-m", "benchmarks.host", "app", json.dumps([listener.fileno(), settings, threshold])]
        process = subprocess.Popen(command, pass_fds=[listener.fileno()])
        connection = http.client.HTTPConnection(*listener.getsockname(), timeout=TIMEOUT_S)

    def get(path: str) -> Any:
        connection.request("GET", path)
        return json.load(connection.getresponse())

    try:
        yield get
    finally:
        connection.close()
        process.kill()
        process.wait()


def run_app(descriptor: int, settings: dict[str, Any] | None, threshold: int) -> None:
    import resource
    from xml.dom import minidom

    import uvicorn
    from fastapi import FastAPI

    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    if threshold:
        gc.set_threshold(threshold)
    if settings is None:
        app = FastAPI()
    else:
        from pydrm import ResourceManager

        drm = ResourceManager(**settings)
        app = FastAPI(lifespan=drm.lifespan)

        @app.get("/joined")
        async def joined() -> bool:
            return any(node["node"] == "a" and node["state"] == "alive" for node in drm.status()["nodes"])

    @app.get("/sync")
    def parse() -> int:
        return len(minidom.parseString(DOCUMENT).getElementsByTagName("i"))

    @app.get("/async")
    async def parse_on_the_loop() -> int:
        return parse()

    @app.get("/usage")
    async def usage() -> dict[str, float]:
        return {"cpu_s": time.process_time(), "wall_s": time.monotonic(), "memory_mb": resident_mb()}

    times_s: list[float] = []  # the start and the end of each full collection
    gc.callbacks.append(lambda phase, info: info["generation"] == 2 and times_s.append(time.thread_time()))

    @app.get("/collections")
    async def collections_since_last_call() -> list[float]:
        times, times_s[:] = times_s[:], []
        return [1000 * (end - start) for start, end in zip(times[::2], times[1::2], strict=False)]

    config = uvicorn.Config(app, log_level="warning", timeout_keep_alive=3600)
    uvicorn.Server(config).run([socket.socket(fileno=descriptor)])


def resident_mb() -> float:
    """Return the resident memory of this process. Linux only."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


if __name__ == "__main__":
    sys.exit(run_app(*json.loads(sys.argv[2])) if sys.argv[1:2] == ["app"] else main())
