"""
`SimHost`: a machine that runs one process, with two event loops, a clock and a disk. It is the `Host` of its node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from pydrm.agent.handles.hold import Hold
from pydrm.engine.runtime.host import Check, LoopThread, RepeatedCalls
from pydrm.testing.simulation.disk import SimDisk
from pydrm.testing.simulation.network import SimNetwork
from pydrm.testing.simulation.scheduler import Scheduler, SimLoop
from pydrm.testing.simulation.third_party import Connection, SimThirdParty

__all__ = ["SimHost"]

_SYNC_S = 0.0003
_EPOCH_S = 1_700_000_000.0
_READING_S = 1e-7


class SimHost:
    """
    Attributes:
        rate: How many seconds its clock counts in one second of true time.
        wall_jump_s: By how much its time of day is wrong.
        alive: Whether the process runs or is paused.
        paused: Whether the process is stopped (SIGSTOP).
        thawed_at: When the process last continued after a pause, in true time.
        sync_s: How long its disk takes for each sync, about.
        died: Called when the process has ended.
        exits: Called with the exit code and the reason before the process ends itself.
    """

    def __init__(
        self,
        name: str,
        scheduler: Scheduler,
        network: SimNetwork,
        random: Random,
        third_party: SimThirdParty | None = None,
    ) -> None:
        self.name = name
        self.rate = 1.0
        self.wall_jump_s = 0.0
        self.alive = False
        self.paused = False
        self.thawed_at = float("-inf")
        self.sync_s = _SYNC_S
        self.died: Callable[[], None] = lambda: None
        self.exits: Callable[[int, str], None] = lambda code, why: None
        self._engine_stepped: Callable[[], None] = lambda: None
        self.clock = _Clock(self)
        self.disk = SimDisk(Random(random.random()))
        self._seeds = random
        self.scheduler = scheduler
        self._network = network
        self._third_party = third_party
        self._clock_base = (0.0, 1000.0 + 1000.0 * random.random())
        self._threads: list[Callable[[], None]] = []
        self.boot()

    def boot(self) -> None:
        """Start a new process with new loops. The disk and the clock stay."""
        self.app = self._make_loop("app")
        self.aside = self._make_loop("engine")
        self.aside._after_event = lambda: self._engine_stepped()
        # A generator for this process alone. Its leftovers are collected at an unknown time, and must not use up random
        # numbers of the next process.
        self.random = Random(self._seeds.random())
        self.alive = True
        self.paused = False
        self._looking: RepeatedCalls | None = None
        self._app_busy_until = float("-inf")
        self._engine_busy_until = float("-inf")
        self._disk_stalls_until = float("-inf")
        self._on_resume: list[Callable[[], None]] = []
        self._dies_writing = False
        self._starved_until, self._starved_reading_s = float("-inf"), 0.0

    def _make_loop(self, name: str) -> SimLoop:
        # mypy takes it for abstract: the methods that it lacks raise NotImplementedError, and pydrm calls none of them.
        return SimLoop(self.scheduler, f"{self.name}.{name}", self.clock.now, self._network, self)  # type: ignore[abstract]

    def connection(self, hold: Hold) -> Connection:
        """
        Return a new connection of this machine to the simulated third party. It is not open before `connect`.

        Give it to `hold.guard` first, and close it in a `finally`.
        """
        assert self._third_party is not None, "this machine is in no simulated cluster"
        return self._third_party.make_connection(self, hold.resource.id, hold.token)

    # --- faults ------------------------------------------------------------------------------------------------------

    def kill_writing(self) -> None:
        """
        Kill the process (kill -9) in the middle of its next write, which a kill at a random time hardly ever hits.
        """
        self._dies_writing = self.alive

    def kill(self, *, power: bool = False) -> None:
        """Kill the process (kill -9), or cut the *power*. A part of what was being written may be on the disk."""
        if not self.alive:
            return
        self.alive = False
        self.app.kill()
        self.aside.kill()
        if self._looking is not None:
            self._looking.stop()
        threads, self._threads = self._threads, []
        self.disk.torn()
        for work in threads:
            work()
        self.disk.mended()
        self.disk.process_gone()
        self._network.host_gone(self.name, silently=power)
        self.died()
        self.scheduler.call_later(0.0, self._unwind(self.app, self.aside))

    def _unwind(self, *loops: SimLoop) -> Callable[[], None]:
        def unwind() -> None:
            for loop in loops:
                loop.close_coroutines()

        # Later, because the process may be ended by one of the tasks that are unwound here.
        return unwind

    def pause(self) -> None:
        self.paused = True
        self.app.held_up = self.aside.held_up = True

    def resume(self) -> None:
        if self.paused:
            self.paused = False
            self.thawed_at = self.scheduler.now
            waiting, self._on_resume = self._on_resume, []
            for call in waiting:
                call()
            self._engine_goes_on()
            self._app_goes_on()

    def block_app(self, seconds: float) -> None:
        """Block the app's event loop for *seconds*."""
        self._app_busy_until = max(self._app_busy_until, self.scheduler.now + seconds)
        self.app.held_up = True
        self.scheduler.call_later(seconds, self._app_goes_on)

    def free_app(self) -> None:
        """Let a blocked app's loop continue now."""
        self._app_busy_until = float("-inf")
        self._app_goes_on()

    def block_engine(self, seconds: float) -> None:
        """Block the engine's event loop for *seconds*, while the app's continues."""
        self._engine_busy_until = max(self._engine_busy_until, self.scheduler.now + seconds)
        self.aside.held_up = True
        self.scheduler.call_later(seconds, self._engine_goes_on)

    def _engine_goes_on(self) -> None:
        if self.aside.held_up and not self.paused and self.scheduler.now >= self._engine_busy_until:
            self.aside.go_on()

    def when_resumed(self, call: Callable[[], None]) -> None:
        """Run *call* when the process goes on after a pause, before its loops do."""
        self._on_resume.append(call)

    def _app_goes_on(self) -> None:
        if self.app.held_up and not self.paused and self.scheduler.now >= self._app_busy_until:
            self.app.go_on()

    def starve(self, seconds: float, reading_s: float) -> None:
        """For *seconds*, let up to *reading_s* pass at each reading of the clock, as in a process short of CPU time."""
        self._starved_until, self._starved_reading_s = self.scheduler.now + seconds, reading_s

    def set_rate(self, rate: float) -> None:
        self._clock_base = (self.scheduler.now, self.clock.now())
        self.rate = rate

    # --- Host --------------------------------------------------------------------------------------------------------

    def new_id(self) -> str:
        return f"{self.random.getrandbits(64):016x}"

    def run_aside(self, main: Callable[[], Coroutine[Any, Any, None]], name: str) -> LoopThread:
        return _Life(self.app, self.aside, main)

    def call_repeatedly(self, new_look: Callable[[], Check], name: str) -> RepeatedCalls:
        self._looking = _Looking(self, new_look())
        return self._looking

    def exit(self, code: int, why: str = "") -> None:
        self.exits(code, why)
        self.kill()

    # --- for its loops -----------------------------------------------------------------------------------------------

    def true_seconds(self, seconds: float) -> float:
        return seconds / self.rate

    def local_time(self) -> float:
        """Read the clock. Time passes meanwhile, for all hosts alike, so no two readings are equal."""
        scheduler = self.scheduler
        if scheduler.now < self._starved_until:
            scheduler.now += self._seeds.random() * self._starved_reading_s
        scheduler.now += _READING_S
        since, reading = self._clock_base
        return reading + (scheduler.now - since) * self.rate

    def wall_time(self) -> float:
        return _EPOCH_S + self.local_time() + self.wall_jump_s

    def in_a_thread(self, work: Callable[[], None]) -> None:
        """
        Run *work* after the time that the disk takes. If the process dies before, it dies in the middle of *work*.
        """
        self._threads.append(work)
        if self._dies_writing:
            self._dies_writing = False
            self.scheduler.call_later(0.0, self.kill)

        def done() -> None:
            if work in self._threads:
                self._threads.remove(work)
                work()

        stalled_s = max(self._disk_stalls_until - self.scheduler.now, 0.0)
        self.scheduler.call_later(stalled_s + self.sync_s * (0.5 + 2 * self._seeds.random()), done)

    def stall_disk(self, seconds: float) -> None:
        """Let the disk stand still for *seconds*: writes that begin meanwhile end after that."""
        self._disk_stalls_until = self.scheduler.now + seconds


class _Clock:
    def __init__(self, host: SimHost) -> None:
        # No wrappers: a simulation reads the clock thousands of times in each simulated second.
        self.now = host.local_time
        self.wall = host.wall_time

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class _Looking:
    """Calls that neither loop can hold up. They wait while the process is paused, and end with it."""

    def __init__(self, host: SimHost, look: Check) -> None:
        self._host = host
        self._look = look
        self._stopped = False
        host.scheduler.call_later(0.0, self._go_on)

    def stop(self) -> None:
        self._stopped = True

    def _go_on(self) -> None:
        if self._stopped:
            return
        if self._host.paused:
            self._host.when_resumed(self._go_on)
            return
        self._host.scheduler.call_later(self._host.true_seconds(self._look()), self._go_on)


class _Life:
    def __init__(self, app: SimLoop, aside: SimLoop, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._app = app
        self._done: asyncio.Future[None] = app.create_future()
        aside.call_soon(self._begin, aside, main)

    def _begin(self, aside: SimLoop, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._task = aside.create_task(main())
        self._task.add_done_callback(lambda task: self._app.call_soon_threadsafe(self._ended))

    def _ended(self) -> None:
        if not self._done.done():
            self._done.set_result(None)

    async def ended(self) -> None:
        await asyncio.shield(self._done)
