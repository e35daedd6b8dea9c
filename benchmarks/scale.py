"""
Measures the operations whose cost may grow with the number of resources: status, metrics and the refresh of a source.

    python -m benchmarks.scale [--size 100000] [--source plugin|file]    (with pydrm[metrics] installed)

The node is a real one, alone and in memory. Its resources are of a custom kind and require a label that it lacks, so
none is opened. The figures are CPU times of the whole process. The new list is measured once, and includes storing it.
"""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from pydrm import Hold, Resource, ResourceManager

DEFAULTS = {"kind": "idle", "requires": {"zone": "none"}}
QUERIES = 9
REFRESHES = 3
TIMEOUT_S = 600


async def measure(size: int, source: str, path: Path) -> None:
    drm = ResourceManager(cluster="bench", node="a")
    rows: list[dict[str, Any]] = []

    @drm.handler("idle")
    class Idle:
        async def open(self, hold: Hold) -> None: ...

        async def close(self, hold: Hold) -> None: ...

    @drm.source("plugin")
    class Plugin:
        def fetch_resources(self) -> list[dict[str, Any]]:
            return [dict(row) for row in rows]

    def save() -> None:
        if source == "file":
            path.write_text(json.dumps(rows))

    def change_one_row() -> None:
        rows[size // 2]["account"] += 1
        save()

    async def refresh() -> None:
        result = await drm.refresh("list", timeout=TIMEOUT_S)
        assert not result.detail, result.detail

    async def status() -> None:
        assert drm.status()["resources"]["total"] == size + 1

    async def scrape() -> None:
        assert (await drm.probes().answer("/metrics")).status == 200

    async with drm:
        save()
        fields = {"path": str(path)} if source == "file" else {}
        await drm.add(Resource("list", kind=f"source.{source}", defaults=DEFAULTS, poll=86_400, **fields))
        await refresh()
        rows += [{"id": f"feed-{number:07}", "market": f"m{number}", "account": number} for number in range(size)]
        print(f"{size:,} resources from a {source}; CPU time")
        await show("refresh, new list", refresh, 1, save)
        await show("refresh, unchanged list", refresh, REFRESHES)
        await show("refresh, one row changed", refresh, REFRESHES, change_one_row)
        await show("status()", status, QUERIES)
        await show("metrics scrape", scrape, QUERIES)


async def show(
    name: str, work: Callable[[], Awaitable[None]], runs: int, prepare: Callable[[], None] = lambda: None
) -> None:
    times = []
    for _ in range(runs):
        prepare()
        start = time.process_time()
        await work()
        times.append(time.process_time() - start)
    how = f"median of {runs}" if runs > 1 else "one run"
    print(f"{name:<26}{statistics.median(times) * 1000:>10,.1f} ms  ({how})", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=100_000)
    parser.add_argument("--source", choices=("plugin", "file"), default="plugin")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(arguments.size, arguments.source, Path(directory, "list.json")))


if __name__ == "__main__":
    main()
