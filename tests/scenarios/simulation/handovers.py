"""
A run in which live feeds move while their database is down, so that their waiting messages are handed over.

Each feed's messages must be stored in order, at most once, and only for the account that has received them. With an
even seed, no node crashes or loses its lease, so each message must also be stored or counted.
"""

import asyncio
import socket
from collections import Counter, defaultdict
from functools import partial
from typing import cast

from pydrm import Hold, Message, ResourceManager
from pydrm.handlers.delivery.counters import Counts
from pydrm.system.bugs import collect_bugs
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.faults import Life, RandomFaults
from pydrm.testing.simulation.host import SimHost

PLANNED = {"move": 2.0, "roll": 0.05, "cordon": 0.1, "park": 0.2, "update": 0.2, "restart_handler": 0.2}
UNPLANNED = {"kill": 0.08, "kill_writing": 0.1, "isolate": 0.08, "hold_back": 0.2, "reset": 0.2, "pause": 0.05}

OUTAGES = 2
OUTAGE_S = 6.0
RECOVERY_S = 4.0


class App:
    """
    Attributes:
        inherited: How many messages were stored under another fencing token than they were received with.
    """

    def __init__(self) -> None:
        self.is_down = False
        self.is_quiet = False
        self.inherited = 0
        self.problems: list[str] = []
        self.cluster: SimulatedCluster
        self._received: Counter[str] = Counter()
        self._stored: defaultdict[str, list[int]] = defaultdict(list)
        self._counts: list[Counts] = []

    def set_up(self, manager: ResourceManager, host: SimHost) -> None:
        async def live(hold: Hold) -> None:
            await self._read(hold, host)

        manager.handler("live", live, guarded=True)
        manager.on_message("store")(partial(self._store, host))
        self._counts.append(manager._built_in.counts)

    def uncounted(self) -> list[str]:
        missing = self._received.total() - sum(map(len, self._stored.values()))
        counted = sum(sum(counts.lost().values()) for counts in self._counts)  # type: ignore[arg-type]
        return [f"{missing} messages were not stored, and {counted} were counted"] if missing > counted else []

    async def _read(self, hold: Hold, host: SimHost) -> None:
        id, deliver = hold.resource.id, hold.deliverer("store")
        connection = self.cluster.third_party.make_connection(host, id, hold.token)
        try:
            hold.guard(cast(socket.socket, connection))
            await connection.connect()
            hold.ready()
            async with asyncio.TaskGroup() as tasks:
                while connection.open:
                    if not self.is_quiet:
                        self._received[id] += 1
                        tasks.create_task(deliver([hold.resource["version"], hold.token, self._received[id]]))
                    await asyncio.sleep(5.0 if self.is_quiet else host.random.random())
        finally:
            connection.close()

    async def _store(self, host: SimHost, message: Message) -> None:
        await asyncio.sleep(0.05 * host.random.random())
        if self.is_down or not message.valid:
            raise ConnectionRefusedError("the database is down")
        id, (account, token, number) = message.resource.id, message.data
        stored = self._stored[id]
        if account != message.resource["version"]:
            self.problems.append(f"message {number} of {id} was stored for another account")
        if number in stored:
            self.problems.append(f"message {number} of {id} was stored again")
        elif stored and number < stored[-1]:
            self.problems.append(f"message {number} of {id} was stored after {stored[-1]}")
        stored.append(number)
        self.inherited += token != message.token


def live_with_handovers(seed: int) -> Life:
    app, has_crashes = App(), seed % 2 == 1
    with collect_bugs() as bugs, SimulatedCluster(seed, set_up=app.set_up) as cluster:
        app.cluster = cluster
        faults = RandomFaults(cluster, PLANNED | UNPLANNED if has_crashes else PLANNED, kind="live")
        for _ in range(OUTAGES):
            app.is_down = False
            faults.run(RECOVERY_S)
            app.is_down = True
            faults.run(OUTAGE_S)
        app.is_down, app.is_quiet = False, True
        cluster.settle()
        cluster.run(15.0)  # the longest backoff of a waiting message
        violations = [*cluster.verify(), *bugs, *app.problems, *([] if has_crashes else app.uncounted())]
        why_untested = "" if app.inherited else "no message was handed over"
        return Life(violations, cluster.trace, cluster.scheduler.now, cluster.fingerprint(), why_untested)
