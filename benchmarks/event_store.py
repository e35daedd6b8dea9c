"""
Measures what a full event store costs a node: `python -m benchmarks.event_store`. It needs Linux.

Two paused webhooks collect events of such a size that the store reaches its limits on events, bytes and deliveries
together. Each round is a new process, which starts from the same directory and publishes half a store of events. So the
later rounds start with a full store, and with different amounts of the Raft log to replay.
"""

import argparse
import asyncio
import contextlib
import logging
import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from pydrm import ResourceManager, Webhook
from pydrm.core.state.records.events import EVENTS_MAX, PAYLOADS_BYTES_MAX
from pydrm.testing.ports import Ports

BATCH = 100
MIB = 2**20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--part", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.part:
        logging.disable(logging.ERROR)  # a full store keeps logging what it drops
        asyncio.run(run_round(Path(options.part[0]), options.part[1]))
        return
    with tempfile.TemporaryDirectory() as directory, Ports() as ports:
        url = f"http://127.0.0.1:{ports.reserve()}/"
        for _ in range(options.rounds):
            subprocess.run([sys.executable, __file__, "--part", directory, url], check=True)


async def run_round(directory: Path, url: str) -> None:
    drm = ResourceManager(cluster="bench", node="a", data_dir=directory)
    fields = {"url": url, "allow": ["127.0.0.1/32"], "topics": "#", "secret": "whsec_" + "A" * 32}
    before_mib, began, disk_mib = peak_memory_mib(), time.process_time(), 0.0
    async with drm:
        for id in ("billing", "crm"):
            await drm.add(Webhook(id, **fields), timeout=120)
            await drm.pause(id)
        start_s, stored = time.process_time() - began, len(drm._running().engine.state.event_store.events)
        for _ in range(EVENTS_MAX // 2 // BATCH):
            payloads = [os.urandom(PAYLOADS_BYTES_MAX // EVENTS_MAX) for _ in range(BATCH)]
            await asyncio.gather(*(drm.publish("orders", payload, timeout=120) for payload in payloads))
            disk_mib = max(disk_mib, size_mib(directory))
    print(
        f"start with {stored} events: {start_s:.1f} s of CPU time; "
        f"peaks: {peak_memory_mib() - before_mib:.0f} MiB of additional memory, {disk_mib:.0f} MiB on disk"
    )


def peak_memory_mib() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def size_mib(directory: Path) -> float:
    size = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # the node has just compacted its log
            size += path.stat().st_size
    return size / MIB


if __name__ == "__main__":
    main()
