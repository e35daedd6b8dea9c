"""
Compares the memory and idle CPU time of plain `def` handlers and async handlers. Linux only.

    python -m benchmarks.blocking [--handlers 500] [--seconds 20]

Each row is a new process with a single node, whose handlers only wait for their release.
"""

import argparse
import asyncio
import multiprocessing
import resource
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from pydrm import BlockingHold, Hold, Resource, ResourceManager

# Reports of stable resources end after this long.
SETTLE_S = 12.0


def blocking(hold: BlockingHold) -> None:
    hold.ready()
    hold.wait()


async def awaiting(hold: Hold) -> None:
    hold.ready()
    await asyncio.Event().wait()


def resident_mb() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 1e6


def measure(kind: str, handlers: int, seconds: float) -> str:
    async def main() -> str:
        drm = ResourceManager(cluster="benchmark", node="a")
        drm.handler("blocking", blocking, guarded=True)
        drm.handler("awaiting", awaiting, guarded=True)
        async with drm:
            before_mb = resident_mb()
            await drm.add(Resource(f"r{number}", kind=kind) for number in range(handlers))
            await asyncio.sleep(SETTLE_S)
            opened = sum(row["state"] == "open" for row in drm.resources())
            before_s = time.process_time()
            await asyncio.sleep(seconds)
            percent = 100 * (time.process_time() - before_s) / seconds
            added_mb, stopping = resident_mb() - before_mb, time.monotonic()
        stop_s = time.monotonic() - stopping
        return (
            f"{kind}: {opened} open, +{added_mb:.1f} MB, {percent:.2f}% of a core when idle, stopped in {stop_s:.2f} s"
        )

    return asyncio.run(main())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--handlers", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=20.0)
    arguments = parser.parse_args()
    for kind in ("awaiting", "blocking"):
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            print(process.submit(measure, kind, arguments.handlers, arguments.seconds).result())
