"""
Measures what a budget can cost its group, by the provider's record.

    python -m benchmarks.budget_costs sessions    the sessions that websockets use while their handshakes get 500
    python -m benchmarks.budget_costs spacing     how much of its rate a group can use while its requests are spaced

Three nodes run in virtual time, without Raft or sockets, so the results don't depend on the machine.
"""

import argparse
import asyncio
import logging
from functools import partial
from unittest import mock

from benchmarks.providers import shortcuts
from pydrm import ResourceManager
from pydrm.agent.budgets.spacing import rank
from tests.scenarios.rate_limits.budgeted import GROUP, Provider, polls, run, websockets

RATE = 20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenario", choices=SCENARIOS)
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    SCENARIOS[options.scenario]()


def sessions() -> None:
    print(f"60 websockets, in the first two minutes: {run(partial(attempts_in_outage, 60, 0, 120))} attempts")
    print(f"one websocket, in the second hour: {run(partial(attempts_in_outage, 1, 3600, 7200))} attempts")


def spacing() -> None:
    for round_trip_ms in (2, 100):
        for counts in ((10, 10, 10), (2, 2, 26)):
            with mock.patch.object(shortcuts, "_MESSAGE_S", round_trip_ms / 2000):
                rate = run(partial(spaced_rate, counts))
            print(f"round trip of {round_trip_ms} ms, {counts} polls: {rate:.1f} of {RATE} per second", flush=True)


async def attempts_in_outage(count: int, from_s: int, to_s: int, drm: ResourceManager, provider: Provider) -> int:
    await drm.budgets.set(GROUP, sessions_per_day=10_000)
    await drm.add(websockets(count))
    await provider.until_open(count, 60)
    await asyncio.sleep(60)
    with provider.failing():
        await asyncio.sleep(to_s)
    return len(provider.attempts_in_last(to_s - from_s))


async def spaced_rate(counts: tuple[int, ...], drm: ResourceManager, provider: Provider) -> float:
    """Return the requests per second of polls that are always due. The first of *counts* are on the timekeeper."""
    await drm.budgets.set(GROUP, requests_per_second=RATE)
    for node, count in zip(sorted("abc", key=lambda node: rank(node, GROUP)), counts, strict=True):
        await drm.add(polls(count, prefix=node, interval=0.1, requires={"name": node}))
    await asyncio.sleep(30)
    with provider.failing(429):  # starts the spacing
        await asyncio.sleep(0.2)
    await asyncio.sleep(360)  # until the pace after that cooldown no longer limits the group
    return len(provider.attempts_in_last(60)) / 60


SCENARIOS = {"sessions": sessions, "spacing": spacing}

if __name__ == "__main__":
    main()
