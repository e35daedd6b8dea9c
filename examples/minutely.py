"""
A job that runs every minute, with a watermark instead of a checkpoint for each run.

    python examples/minutely.py --runs 3 --every 1      minutes of one second

A watermark is a single record per node, which says that the node may have run everything due by a given time. That is
cheaper for many frequent jobs. No run is repeated after a crash, but one that was still due is skipped. So is a run
that fails. If every run matters, see nightly.py.
"""

import argparse
import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable

from pydrm import Hold, Resource, ResourceManager

# The arguments are the time at which the run was due, and the fencing token.
Action = Callable[[float, int], Awaitable[None]]


async def hold_minutely(hold: Hold, act: Action, period_s: float = 60, patience_s: float = 0.5) -> None:
    """Call *act* once in each period. A run may be *patience_s* late, so that many jobs share one commit."""
    due = hold.last_checkpoint or math.ceil(time.time() / period_s) * period_s
    if hold.last_watermark >= due:
        # The last holder crashed, and may have acted until then.
        due = (hold.last_watermark // period_s + 1) * period_s
    # The watermark is ignored until this holder has saved a checkpoint.
    await hold.checkpoint(due)
    hold.ready()
    try:
        while True:
            await asyncio.sleep(max(due - time.time(), 0))
            await hold.raise_watermark(due, patience=patience_s)
            now, due = due, due + period_s  # advance first, because `act` may be cancelled
            async with asyncio.timeout(period_s):
                await act(now, hold.token)
    finally:
        hold.note_checkpoint(due)


async def main(runs: int, period_s: float) -> None:
    drm = ResourceManager(cluster="minutely", node="a", data_dir=":memory:")  # a real app needs a directory
    done: asyncio.Queue[str] = asyncio.Queue()

    async def act(due: float, token: int) -> None:
        await done.put(f"run {due} under token {token}")

    @drm.handler("minutely")
    async def minutely(hold: Hold) -> None:
        await hold_minutely(hold, act, period_s)

    async with drm:
        await drm.add(Resource("report", kind="minutely"))
        for _ in range(runs):
            print(await done.get(), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="A frequent job that uses a watermark.")
    parser.add_argument("--runs", type=int, default=3, help="how many to wait for")
    parser.add_argument("--every", type=float, default=1.0, help="the period in seconds")
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(arguments.runs, arguments.every))
