"""Scripted handlers, and clusters of agents that run them."""

import asyncio
import inspect
from collections.abc import Callable
from types import SimpleNamespace

from pydrm.agent.handles.interface.hold import Hold
from pydrm.agent.handles.outcomes.progress import Progress
from pydrm.core.commands.handles import GiveUp
from pydrm.monitoring.meters import Meter
from tests.agent.agent_cluster import Actor, AgentCluster, run_scenario, until


async def forever(*_):
    await asyncio.Event().wait()


async def stay_open(hold):
    hold.ready()
    await forever()


async def start(script=stay_open, **options):
    """Return a cluster in which node "a" runs *script* for resource "r", and that resource's handle."""
    cluster = AgentCluster()
    node = cluster.add_node("a", **options)
    node.actor.script = script
    cluster.add("r")
    await until(lambda: node.agent.holds("r"))
    return cluster, node.agent.handle("r", cluster.claim("r").token)


def in_virtual_time(test):
    def run(**arguments):
        run_scenario(lambda: test(**arguments))

    run.__signature__ = inspect.signature(test)
    return run


def logged_runs(log, *, opens_in_s=0.0, reconnector=None, closes_in_s=0.5, report=lambda hold: hold.ready()):
    async def script(hold):
        log.append("begins")
        await asyncio.sleep(opens_in_s)
        if reconnector is not None:
            hold.on_reconnect(reconnector)
        report(hold)
        try:
            await forever()
        finally:
            await asyncio.sleep(closes_in_s)
            log.append("closed" if hold.valid else "fenced")

    return script


async def time_out_by_hand():
    """Cancel the current task without `uncancel`, which leaves its count of cancellations one too high."""
    asyncio.current_task().cancel()
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        raise TimeoutError from None


class SlowToClose:
    """Stays open, and after each cancellation waits for `may_exit`."""

    only_guarded_sockets = True

    def __init__(self):
        self.runs = self.cancellations = 0
        self.may_exit = asyncio.Event()

    async def run(self, hold):
        self.runs += 1
        hold.ready()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.cancellations += 1
            await self._linger()
            raise

    async def _linger(self):
        while not self.may_exit.is_set():
            try:
                await self.may_exit.wait()
            except asyncio.CancelledError:
                self.cancellations += 1


def no_route() -> Exception:
    return OSError("no route")


def refusing(actor: Actor, error: Callable[[], Exception] = no_route) -> Actor:
    async def refuse(hold: Hold) -> None:
        raise error()

    actor.script = refuse
    return actor


def given_up(cluster: AgentCluster) -> list[GiveUp]:
    return [command for command in cluster.commands if isinstance(command, GiveUp)]


def opened(open_s, messages, *, has_connection=True):
    clock, meter = SimpleNamespace(now=lambda: 0.0), Meter()
    meter.record(0.0, 100)
    progress = Progress(clock, meter, has_connection, idle_timeout_s=60)
    progress.run_begins()
    progress.opened()
    meter.record(0.0, messages)
    clock.now = lambda: open_s
    return progress
