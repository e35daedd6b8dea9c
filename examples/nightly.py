"""
A nightly job that runs on one node only. A failover neither repeats a run nor skips one.

    python examples/nightly.py --nights 4 --every 2      nights of two seconds, on three nodes in this process

The checkpoint records the last night that finished and the last that started. After a crash, the next holder therefore
knows that the job may be partly done. A job that fails or hangs is retried with exponential backoff.
"""

import argparse
import asyncio
import contextlib
import logging
import tempfile
import time
from collections.abc import Awaitable, Callable
from datetime import datetime, timedelta, timezone, tzinfo
from pathlib import Path
from zoneinfo import ZoneInfo

from pydrm import Hold, Resource, ResourceManager, Temporary
from pydrm.testing.ports import Ports

# The arguments are the night's number, the node, and whether an earlier attempt may have started.
Job = Callable[[int, str, bool], Awaitable[None]]

DEFAULTS = {"every": 86_400, "at": 0, "timeout": 3600}
RETRY_S = 30


async def hold_nightly(hold: Hold, job: Job) -> None:
    """
    Run *job* once in each period. The resource has these fields:

        every       the period in seconds; a day by default
        at          the seconds into the period; 3 * 3600 is 3:00 at night
        timezone    such as "Europe/Berlin"; UTC by default
        timeout     the seconds that one attempt may take; an hour by default
    """
    every_s, at_s, timeout_s = (float(str(hold.resource.get(name, default))) for name, default in DEFAULTS.items())
    zone = clock_of(ZoneInfo(str(hold.resource.get("timezone", "UTC"))), every_s)
    first, period = datetime(1970, 1, 1, tzinfo=zone) + timedelta(seconds=at_s), timedelta(seconds=every_s)
    while True:
        last = hold.last_checkpoint or {
            "over": (datetime.fromtimestamp(time.time(), zone) - first) // period,
            "begun": 0,
        }
        # Continue after the last finished night, to catch up on any that were missed without a quorum.
        night = last["over"] + 1
        attempts = last.get("attempts", 1) if last["begun"] == night else 0
        if not attempts:
            hold.ready()  # while a night is being retried, the resource is not "open"
        await asyncio.sleep(max((first + night * period).timestamp() - time.time(), 0))
        # Returns when a quorum has it on disk, and raises Fenced if this node is no longer the holder.
        await hold.checkpoint({"over": night - 1, "begun": night, "attempts": attempts + 1})
        try:
            async with asyncio.timeout(timeout_s):
                await job(night, hold.node, attempts > 0)
        except Exception as error:
            logging.getLogger(__name__).exception("night %d failed", night)
            # pydrm's own backoff starts below a second, which suits a connection but not a job.
            delay_s = min(RETRY_S * 2 ** min(attempts, 6), every_s)
            raise Temporary(f"night {night} failed with {type(error).__name__}", delay=delay_s) from error
        await hold.checkpoint({"over": night, "begun": night})


def clock_of(zone: ZoneInfo, every_s: float) -> tzinfo:
    """Return the clock on which periods of *every_s* are counted."""
    # Arithmetic within one time zone uses its wall clock, so the hour stays the same in daylight saving time.
    if every_s > 3600:
        return zone
    # That clock skips and repeats an hour, so a frequent job would run twice in spring, and pause in autumn.
    now = datetime.fromtimestamp(time.time(), zone)
    return timezone((now.utcoffset() or timedelta()) - (now.dst() or timedelta()))


async def main(nights: int, every_s: float) -> None:
    done: asyncio.Queue[tuple[int, str]] = asyncio.Queue()

    async def job(night: int, node: str, is_retry: bool) -> None:
        await done.put((night, node))

    def node(name: str, peers: dict[str, str], directory: str) -> ResourceManager:
        drm = ResourceManager(cluster="nightly", node=name, peers=peers, data_dir=Path(directory) / name)

        @drm.handler("nightly")
        async def nightly(hold: Hold) -> None:
            await hold_nightly(hold, job)

        return drm

    with tempfile.TemporaryDirectory() as directory, Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        nodes = {name: node(name, peers, directory) for name in peers}
        await asyncio.gather(*(drm.start() for drm in nodes.values()))
        await nodes["a"].add(Resource("report", kind="nightly", every=every_s, timezone="Europe/Berlin"))
        for number in range(nights):
            night, holder = await done.get()
            print(f"night {night} on node {holder}", flush=True)
            if number == 0:
                await nodes.pop(holder).stop()
        # Otherwise the last holder would warn that no node can take the job over.
        await next(iter(nodes.values())).remove("report")
        while any(drm.resources() for drm in nodes.values()):  # noqa: ASYNC110 (there is no event for it)
            await asyncio.sleep(0.05)
        await asyncio.gather(*(drm.stop() for drm in nodes.values()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="A nightly job on three nodes, one of which leaves after the first.")
    parser.add_argument("--nights", type=int, default=4, help="how many to wait for")
    parser.add_argument("--every", type=float, default=2.0, help="the period in seconds")
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(arguments.nights, arguments.every))
