"""
Measures one call of the manual's exactly-once callback, beside the recipe that it replaces.

    python -m benchmarks.exactly_once [--rounds 101]    (needs PostgreSQL and psycopg)

    recipe        the callbacks that the manual of 0.9.6 printed, for batches and for single messages
    Streams       the callback of docs/exactly-once.md, as printed
    executemany   `Streams`, with one insert for each message

The callbacks are called directly, without a node, and take turns in each round. The script starts its own PostgreSQL.
In the rows marked "busy", 100 feeds store single messages at once, while each iteration of the event loop takes 5 ms
more, as on a node with a backlog. Those rows give the elapsed time divided by the number of calls, from a new pool on.
Commits don't wait for the disk, because that would add the same time to each callback, and so hide their difference.
The exit code is 1 if the median of `Streams` for a batch is more than twice that of the recipe.
"""

import argparse
import asyncio
import math
import os
import re
import statistics
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

from psycopg.types.json import Jsonb

from benchmarks.batches import postgres
from benchmarks.requirements import require
from pydrm import Message, Resource
from pydrm.testing.recorded import RecordedConnect, RecordedHold, recorded_message

ROOT = Path(__file__).parents[1]
BATCH = 1000
BUSY_FEEDS, BUSY_ITERATION_S = 100, 0.005
RATIO_MAX = 2
TRADE = {"symbol": "ACME", "price": "101.25", "size": 300, "side": "buy"}


def printed(language: str) -> str:
    return "\n".join(re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/exactly-once.md").read_text(), re.DOTALL))


def load(code: str, dsn: str) -> dict[str, Any]:
    exec(code, names := {"DATABASE_URL": dsn})
    return names


async def resumed(page: dict[str, Any], id: str) -> RecordedHold:
    hold = RecordedHold(Resource(id, kind="websocket", url="ws://127.0.0.1"))
    await page["streams"].resume(connect := RecordedConnect("", {}, None, hold))
    recorded_message(None, hold).state.update(connect.state)
    return hold


async def measure(dsn: str, size: int, rounds: int) -> dict[str, float]:
    """Return each callback's median time for *size* messages, in milliseconds."""
    page = load(printed("python"), dsn)
    recipe = load((ROOT / "tests/integrations/exactly_once_0_9_6.txt").read_text(), dsn)

    async def store_each(messages: list[Message]) -> None:
        async with page["streams"].transaction(messages) as (connection, new):
            rows = [(one.resource.id, one.data["seq"], Jsonb(one.data)) for one in new]
            await connection.cursor().executemany("insert into events values (%s, %s, %s)", rows)

    callbacks = {
        "recipe": recipe["store_batch"] if size > 1 else lambda messages: recipe["store"](messages[0]),
        "Streams": page["store"],
        "executemany": store_each,
    }
    times_ms = defaultdict(list)
    async with page["database"], recipe["pool"]:
        await page["sql"]("drop schema public cascade; create schema public;" + printed("sql"))
        holds = {name: await resumed(page, name) for name in callbacks}
        for first in range(0, rounds * size, size):
            for name, callback in callbacks.items():
                messages = [recorded_message({"seq": seq, **TRADE}, holds[name]) for seq in range(first, first + size)]
                began_at = time.perf_counter()
                await callback(messages)
                times_ms[name].append(1000 * (time.perf_counter() - began_at))
        counts = dict(await page["sql"]("select stream, count(*) from events group by stream"))
    if counts != dict.fromkeys(callbacks, rounds * size):
        sys.exit(f"expected {rounds * size} rows of each callback, but found {counts}")
    return {name: statistics.median(own) for name, own in times_ms.items()}


async def measure_busy(dsn: str, name: str, calls: int) -> float:
    """Return the milliseconds per call, if each feed makes *calls* calls of the callback *name*."""
    page = load(printed("python"), dsn)
    recipe = load((ROOT / "tests/integrations/exactly_once_0_9_6.txt").read_text(), dsn)

    async def feed(hold: RecordedHold) -> None:
        for seq in range(calls):
            message = recorded_message({"seq": seq, **TRADE}, hold)
            await (recipe["store"](message) if name == "recipe" else page["store"]([message]))

    async with page["database"], recipe["pool"]:
        await page["sql"]("drop schema public cascade; create schema public;" + printed("sql"))
        holds = [await resumed(page, f"feed-{number}") for number in range(BUSY_FEEDS)]
        began_at = time.perf_counter()
        feeds = asyncio.gather(*map(feed, holds))
        while not feeds.done():
            time.sleep(BUSY_ITERATION_S)  # noqa: ASYNC251 (the app computes)
            await asyncio.sleep(0)
        elapsed_s = time.perf_counter() - began_at
        await feeds
        [(count,)] = await page["sql"]("select count(*) from events")
    if count != BUSY_FEEDS * calls:
        sys.exit(f"expected {BUSY_FEEDS * calls} rows of {name} on a busy loop, but found {count}")
    return 1000 * elapsed_s / count


def main() -> int:
    parser = argparse.ArgumentParser(description="Measure the exactly-once callback beside the recipe of 0.9.6.")
    parser.add_argument(
        "--rounds", type=int, default=101, help="calls with a batch; single messages get ten times that"
    )
    rounds = parser.parse_args().rounds
    require("psycopg_pool")
    # Each page creates a manager, which is never started.
    os.environ.update(PYDRM_CLUSTER="benchmark", PYDRM_NODE="a")
    with postgres(commit_ms=0) as dsn:
        dsn += " options='-c synchronous_commit=off'"
        medians = {BATCH: asyncio.run(measure(dsn, BATCH, rounds)), 1: asyncio.run(measure(dsn, 1, 10 * rounds))}
        busy = {name: asyncio.run(measure_busy(dsn, name, math.ceil(rounds / 5))) for name in ("recipe", "Streams")}
    for label, own in {f"{BATCH} per call": medians[BATCH], "1 per call": medians[1], "1 when busy": busy}.items():
        for name, time_ms in own.items():
            print(f"{label:>13}, {name:11} {time_ms:7.2f} ms, {time_ms / own['recipe']:.2f} times the recipe")
    print(f"target: Streams takes at most {RATIO_MAX} times as long as the recipe for {BATCH} messages")
    return int(medians[BATCH]["Streams"] > RATIO_MAX * medians[BATCH]["recipe"])


if __name__ == "__main__":
    sys.exit(main())
