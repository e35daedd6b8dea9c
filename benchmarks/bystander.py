"""
Measures the longest pause of the app's event loop during each trouble of the bystander test.

    python -m benchmarks.bystander [TROUBLE ...]

Three nodes and their servers share one loop, in virtual time. A pause is the CPU time that one iteration of that loop
spends on one node's app, including garbage collections, so the machine's load hardly matters. The script exits with 1
if a pause exceeds 0.25 s, or if a bystander was affected.
"""

import argparse
import asyncio
import gc
import logging
import os
import resource
import sys
import time
from collections import Counter
from typing import Any
from unittest import mock

from tests.scenarios.built_in_kinds.cluster import run
from tests.scenarios.isolation.troubles import TROUBLES
from tests.scenarios.isolation.world import APP, World

PAUSE_MAX_S = 0.25


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure how one customer's trouble pauses the app's event loop.")
    parser.add_argument("troubles", nargs="*", metavar="TROUBLE", help=f"any of: {'; '.join(TROUBLES)}")
    names = parser.parse_args().troubles or list(TROUBLES)
    if unknown := [name for name in names if name not in TROUBLES]:
        parser.error(f"unknown trouble {unknown[0]!r}; see --help")
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    os.environ["no_proxy"] = "*"
    logging.getLogger().addHandler(logging.NullHandler())
    print("| trouble | longest pause | resources affected |\n|---|---|---|")
    is_good = True
    for name in names:
        pause_s, complaints = measure(name)
        print(f"| {name} | {pause_s * 1000:.0f} ms | {len(complaints)} |", flush=True)
        for id, complaint in complaints.items():
            print(f"{id} {complaint}", file=sys.stderr)
        is_good = is_good and pause_s <= PAUSE_MAX_S and not complaints
    return 0 if is_good else 1


def measure(name: str) -> tuple[float, dict[str, str]]:
    """Return the longest pause during the trouble *name*, and the complaints."""
    spent: Counter[str] = Counter()
    pauses = [0.0]
    run_handle, run_once = asyncio.Handle._run, asyncio.BaseEventLoop._run_once

    def timed_handle(handle: Any) -> None:
        app, began = handle._context.get(APP), time.thread_time()
        run_handle(handle)
        if app:
            spent[app] += time.thread_time() - began

    def timed_iteration(loop: asyncio.BaseEventLoop) -> None:
        spent.clear()
        run_once(loop)
        pauses[0] = max([pauses[0], *spent.values()])

    async def play(cluster: Any) -> tuple[float, dict[str, str]]:
        complaints = await World(cluster, TROUBLES[name]).play(on_trouble=lambda: pauses.__setitem__(0, 0.0))
        return pauses[0], complaints

    gc.collect()
    gc.freeze()
    with (
        mock.patch.object(asyncio.Handle, "_run", timed_handle),
        mock.patch.object(asyncio.BaseEventLoop, "_run_once", timed_iteration),
    ):
        return run(play)


if __name__ == "__main__":
    sys.exit(main())
