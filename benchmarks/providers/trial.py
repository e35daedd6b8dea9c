"""
Runs cases in virtual time. This is the program of a `Worker`'s process.

Each case gets a forked child, so that it starts from the same state without importing anything, and needs no clean-up.
"""

import asyncio
import gc
import itertools
import logging
import os
import pickle
import signal
import sys
import tempfile
import traceback
from random import Random
from typing import NoReturn

# Each child would otherwise import the kinds again.
import pydrm.handlers.http_poll.kind
import pydrm.handlers.webhook.http_poster
import pydrm.handlers.webhook.kind
import pydrm.handlers.websocket.kind  # noqa: F401
from benchmarks.providers import shortcuts
from benchmarks.providers.case import LONG_POLL_WAIT_S, Case
from benchmarks.providers.clients import Cluster, EagerNaive
from benchmarks.providers.provider import Provider, Result
from tests.scenarios.rate_limits.naive import LEASE_TTL_S, wait_while
from tests.scenarios.rate_limits.provider import now
from tests.support.virtual_time import VirtualTime

# Ends a trial that is caught in a busy loop.
_CPU_MAX_S = 120

Client = Cluster | EagerNaive


def main() -> None:
    """Reply to each pickled request on the standard input with a `Result`, or with the text of an error."""
    # A `print` that someone adds to pydrm must not end up among the replies.
    sys.stdout = sys.stderr
    logging.getLogger("pydrm").setLevel(logging.CRITICAL)
    while sys.stdin.buffer.peek():
        case, is_naive = pickle.load(sys.stdin.buffer)
        with tempfile.TemporaryDirectory() as directory:
            if not (child := os.fork()):
                _run_and_exit(case, is_naive, directory)
            if code := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
                _reply(signal.strsignal(-code) if code < 0 else f"exit status {code}")


def _run_and_exit(case: Case, is_naive: bool, directory: str) -> NoReturn:
    signal.setitimer(signal.ITIMER_PROF, _CPU_MAX_S)
    gc.disable()
    try:
        clock, provider = VirtualTime().__enter__(), Provider(case)
        shortcuts.install(case, provider, clock)
        client = EagerNaive(case, provider) if is_naive else Cluster(case, clock, directory)
        _reply(clock.loop.run_until_complete(play(case, provider, client)))
    except BaseException:  # noqa: BLE001 (each request needs a reply)
        _reply(traceback.format_exc())
    finally:
        os._exit(0)


def _reply(reply: Result | str) -> None:
    pickle.dump(reply, sys.__stdout__.buffer)
    sys.__stdout__.flush()


async def play(case: Case, provider: Provider, client: Client) -> Result:
    await asyncio.gather(*map(client.start, case.node_names))
    await asyncio.sleep(LEASE_TTL_S + 1)
    if case.budget:
        await client.set_budget(case.budget)
    if case.event == "start":
        provider.begin()
        await client.add(provider.names)
    else:
        await _warm_up(case, provider, client)
        provider.begin()
    activity = asyncio.gather(_operate(case, client), _publish(case, provider, client))
    await asyncio.sleep(case.seconds)
    if activity.done():
        activity.result()
    return provider.result()


async def _warm_up(case: Case, provider: Provider, client: Client) -> None:
    """Add the resources, so that their requests are spread as in an app that has run for days."""
    chance, began = Random(f"adding {case.seed}"), now()
    if spread_s := {"poll": case.every_s, "long-poll": LONG_POLL_WAIT_S}.get(case.kind):
        for at_s, name in sorted((chance.uniform(0, spread_s), name) for name in provider.names):
            await asyncio.sleep(began + at_s - now())
            await client.add([name])
    else:
        await client.add(provider.names)
    if case.kind != "webhook":
        await wait_while(lambda: not provider.has_served_all(), 300, every_s=1)
    # A failing customer's first cooldown must not always coincide with the incident.
    await asyncio.sleep(chance.uniform(70, 130) if case.failing and case.failing.status == 429 else 10)


async def _operate(case: Case, client: Client) -> None:
    match case.event:
        case "drain":
            await client.drain("a")
        case "crash":
            await client.crash("a")
            await asyncio.sleep(30)
            await client.start("a")
        case "deploy":
            for name in case.node_names:
                await client.stop(name)
                await asyncio.sleep(5)
                await client.start(name)
                await asyncio.sleep(10)


async def _publish(case: Case, provider: Provider, client: Client) -> None:
    """Publish events for webhooks at random times. A few customers get most of them."""
    if case.kind != "webhook":
        return
    chance, due = Random(f"events {case.seed}"), now()
    weights = [1 / (rank + 3) for rank in range(case.count)]
    for number in itertools.count():
        due += chance.expovariate(case.count / case.every_s)
        await asyncio.sleep(due - now())
        name = chance.choices(provider.names, weights)[0]
        provider.expect(name, f"e{number}")
        await client.deliver(name, f"e{number}")


if __name__ == "__main__":
    main()
