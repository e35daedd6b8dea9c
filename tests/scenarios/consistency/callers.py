"""
The app that runs on each simulated node: it makes random calls on a few shared resources, and records what it sees.

The ids in use change as time passes, which keeps the checker's search for each resource small.
"""

import asyncio
import json
from collections import defaultdict
from contextlib import suppress
from itertools import count
from random import Random

from pydrm import ClusterRefused, ConfigurationError, DrmError, Hold, Resource, ResourceManager, Unavailable
from pydrm.core.protocol_history import Since
from pydrm.testing.simulation.host import SimHost
from tests.scenarios.consistency.history import Act, Call, History, Outcome, Reading

_WEIGHTS = {"add": 5, "remove": 2, "set_checkpoint": 3, "pause": 1, "resume": 1, "publish": 4, "read": 4, "move": 1}
_CALLERS_PER_PROCESS = 2
_CALLS_PER_S = 24  # in the whole cluster
_TIMEOUTS_S = (0.3, 2, 10, 10)
_GENERATION_S = 1.5
_GENERATIONS_IN_USE = 3
_ACT_INTERVAL_S = 0.15


class Workload:
    """
    What the processes of one run share.

    Attributes:
        processes: The current or most recent process of each node.
        is_calling: Whether they make random calls.
        events_to_repeat: Events with an id that some process will publish again, perhaps at the same time.
    """

    def __init__(self, random: Random, node_count: int) -> None:
        self.random = random
        self.mean_pause_s = node_count * _CALLERS_PER_PROCESS / _CALLS_PER_S
        self.history = History()
        self.numbers = count(1)
        self.processes: dict[str, Process] = {}
        self.is_calling = False
        self.events_to_repeat: list[int] = []

    def set_up(self, manager: ResourceManager, host: SimHost) -> None:
        """Install the app in a process that is about to start."""
        process = self.processes[host.name] = Process(self, manager, host)
        manager.handler("job", process.hold, guarded=True)
        for _ in range(_CALLERS_PER_PROCESS):
            host.app.call_soon(lambda: host.app.create_task(process.call_at_random()))


class Process:
    """
    The app in one process.

    Attributes:
        pending: Its changes that have not returned yet.
    """

    def __init__(self, workload: Workload, manager: ResourceManager, host: SimHost) -> None:
        self.manager = manager
        self.pending: set[asyncio.Task[None]] = set()
        self._name = f"{host.name}#{next(workload.numbers)}"
        self._workload, self._history, self._random = workload, workload.history, workload.random
        self._host = host
        self._current_at: float | None = None  # when its latest acknowledged call began
        self._seen: dict[str, list[Call]] = defaultdict(list)  # its reads and acknowledged calls, by resource

    async def hold(self, hold: Hold) -> None:
        """Act while the hold is valid. Each checkpoint keeps the value that the handler started from."""
        origin, acts = hold.last_checkpoint or (None, 0)

        def act(number: int) -> None:
            if hold.valid:
                self._history.acts.append(Act(self._now, hold.resource.id, hold.token, self._name))
                hold.note_checkpoint([origin, number])

        hold.ready()
        try:
            while True:
                act(acts := acts + 1)
                await asyncio.sleep(_ACT_INTERVAL_S)
        finally:
            act(acts + 1)

    async def call_at_random(self) -> None:
        random = self._random
        while True:
            await asyncio.sleep(random.expovariate(1 / self._workload.mean_pause_s))
            if not self._workload.is_calling:
                continue
            [name] = random.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
            age = random.choice((0, 0, *range(_GENERATIONS_IN_USE)))
            resource = f"{random.choice('xy')}{self._generation - age}"
            if name == "move":
                # A move changes nothing that the other calls see, so it isn't recorded.
                with suppress(DrmError):
                    await self.manager.move(resource, random.choice(list(self._workload.processes)), timeout=0.2)
            elif name != "read":
                # A call that hangs doesn't stop the next one, so that several are pending during a fault.
                await asyncio.wait([self._start_change(name, resource)], timeout=0.5)
            self._read(resource)

    async def remove_unused(self) -> None:
        """Read the resources that nobody calls any more, and remove them, because their handlers cost CPU time."""
        for row in self.manager.resources():
            if row["kind"] == "job" and int(row["id"][1:]) < self._generation - _GENERATIONS_IN_USE:
                self._read(row["id"])
                self._start_change("remove", row["id"])

    async def read_everything(self) -> None:
        """Catch up with the cluster, and record the final state of all resources and events."""
        began = self._now
        await self.manager.resume("absent", timeout=30)
        self._current_at = began
        for resource in sorted({call.resource for call in self._history.calls}):
            self._read(resource)
        events = self.manager._node.engine.state.event_store.events
        self._history.stored_events[self._name] = [json.loads(events[number].payload) for number in sorted(events)]

    @property
    def _now(self) -> float:
        return self._host.scheduler.now

    @property
    def _generation(self) -> int:
        return int(self._now / _GENERATION_S)

    def _start_change(self, name: str, resource: str) -> asyncio.Task[None]:
        task = asyncio.create_task(self._change(name, resource))
        self.pending.add(task)
        task.add_done_callback(self.pending.discard)
        return task

    async def _change(self, name: str, resource: str) -> None:
        call = Call(name, resource, next(self._workload.numbers), self._name, self._now)
        self._history.calls.append(call)
        try:
            call.result = await self._send(call, self._random.choice(_TIMEOUTS_S))
        except (ClusterRefused, ConfigurationError) as error:
            is_missing = name == "set_checkpoint" and isinstance(error, ClusterRefused) and error.reason == "not-found"
            call.ended, call.result = self._now, False if is_missing else Outcome.REJECTED
        except DrmError as error:
            if isinstance(error, Unavailable) and error.unsent:
                call.ended, call.result = self._now, Outcome.REJECTED
        else:
            call.ended = self._now
            self._current_at = max(call.began, self._current_at or 0.0)
            if name != "publish":
                self._seen[resource].append(call)

    async def _send(self, call: Call, timeout: float) -> bool:
        match call.name:
            case "add":
                # A websocket needs a URL. One invalid resource must keep the whole call from taking effect.
                invalid = [Resource("invalid", kind="websocket")] if self._random.random() < 0.1 else []
                job = Resource(call.resource, kind="job", version=call.value)
                await self.manager.add(job, *invalid, timeout=timeout)
                return True
            case "set_checkpoint":
                await self.manager.set_checkpoint(call.resource, [call.value, 0], timeout=timeout)
                return True
            case "publish":
                return await self._publish(call, timeout)
        return bool(await getattr(self.manager, call.name)(call.resource, timeout=timeout))

    async def _publish(self, call: Call, timeout: float) -> bool:
        to_repeat = self._workload.events_to_repeat
        has_id = bool(to_repeat) or self._random.random() < 0.3
        if to_repeat:
            call.value = to_repeat.pop()
        if has_id and self._random.random() < 0.4:
            to_repeat.append(call.value)
        event_id = f"e{call.value}" if has_id else None
        published = await self.manager.publish("orders.test", call.value, event_id=event_id, timeout=timeout)
        return not published.duplicate

    def _read(self, resource: str) -> None:
        """
        Record what this node's state says about *resource*.

        A read is local, so it may be stale. It must reflect all that ended before this process's latest acknowledged
        call began, and all that the process has seen of the resource. So it is recorded as beginning with that call.
        """
        if self._current_at is None:
            return
        try:
            reading = self._reading(resource)
        except Unavailable:
            return  # the node has stopped
        if reading is not None:
            seen = self._seen[resource]
            seen.append(Call("read", resource, None, self._name, self._current_at, self._now, reading, tuple(seen)))
            self._history.calls.append(seen[-1])

    def _reading(self, resource: str) -> Reading | None:
        if self.manager._node is None:
            return None
        # A resource's row has one state, which can't show both a pause and a close.
        state = self.manager._node.engine.state
        record = state.records.get(resource)
        is_closing = record is not None and state.assignments[resource, 0].phase.name == "REMOVING"
        definition = self.manager.get(resource)
        if definition is None:
            return Reading(is_closing=is_closing)
        is_pending = is_closing and state.settings.protocol >= Since.PENDING_DEFINITIONS
        has_pause = record.suspension is not None and record.suspension.cause.name == "PAUSED"
        is_paused = has_pause and (is_pending or not is_closing)
        origin, _ = self.manager.get_checkpoint(resource) or (None, 0)
        if is_closing and not is_pending and not isinstance(self.manager, ResourceManager):
            origin = None  # 0.11.0 shows the removed resource's checkpoint until its holder has closed
        return Reading(definition["version"], origin, is_paused, is_closing)
