"""
`interpreter`: the interpreter settings that a node changes and restores.

`GilYield`: when, and for how long, the app's loop yields to the engine's thread.
"""

import asyncio
import gc
import sys
import threading
import weakref
from collections.abc import Callable, Iterator

import pytest

from pydrm import ResourceManager
from pydrm.engine.runtime import interpreter
from pydrm.engine.runtime.host import SystemHost
from pydrm.engine.runtime.interpreter import BUSY_FOR_S, SWITCH_INTERVAL_S, GilYield, switch_interval
from tests.engine.loops import on_a_loop
from tests.support.waiting import PATIENCE_S, collect_garbage, until


class Ring:
    """Garbage that only the collector finds."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture(autouse=True)
def _as_before() -> Iterator[None]:
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(0.005)
    yield
    sys.setswitchinterval(interval_s)


def test_switch_interval_is_shortened_until_the_last_node_stops():
    switch_interval.shorten()
    switch_interval.shorten()
    during = sys.getswitchinterval()
    switch_interval.restore()
    still = sys.getswitchinterval()
    switch_interval.restore()

    assert during == still == pytest.approx(SWITCH_INTERVAL_S)
    assert sys.getswitchinterval() == pytest.approx(0.005)


def test_shorter_switch_interval_is_kept():
    sys.setswitchinterval(0.0001)
    switch_interval.shorten()
    during = sys.getswitchinterval()
    switch_interval.restore()

    assert during == sys.getswitchinterval() == pytest.approx(0.0001, rel=0.02)


def test_switch_interval_set_by_the_app_is_kept():
    switch_interval.shorten()
    sys.setswitchinterval(0.002)
    switch_interval.restore()

    assert sys.getswitchinterval() == pytest.approx(0.002)


@pytest.mark.costly
@on_a_loop
async def test_a_node_leaves_the_garbage_collector_alone():
    """An object that survives one full collection, like that of a request in progress, is freed by the next."""
    before, frozen = (gc.get_threshold(), list(gc.callbacks)), gc.get_freeze_count()
    async with ResourceManager(cluster="c", node="a"):
        ring = Ring()
        seen = weakref.ref(ring)
        collect_garbage()
        del ring
        collect_garbage()

        assert seen() is None
        assert (gc.get_threshold(), gc.callbacks) == before
        # conftest.py has frozen objects, and reference counting may have freed some of them.
        assert 0 < gc.get_freeze_count() <= frozen


@pytest.mark.parametrize("tunes", [True, False])
def test_one_setting_turns_off_the_short_interval_and_the_yielding(tunes: bool, monkeypatch: pytest.MonkeyPatch):
    yields = []
    monkeypatch.setattr(GilYield, "_is_busy", lambda self: True)
    monkeypatch.setattr(GilYield, "_yield_gil", lambda self: yields.append(self))

    async def interval_s() -> float:
        async with ResourceManager(cluster="c", node="a", tune_interpreter=tunes):
            return sys.getswitchinterval()

    assert asyncio.run(interval_s()) == pytest.approx(SWITCH_INTERVAL_S if tunes else 0.005)
    assert bool(yields) == tunes
    assert sys.getswitchinterval() == pytest.approx(0.005)


class Process:
    """The module `time` and the app's loop of a process whose clocks the test sets."""

    def __init__(self) -> None:
        self.calls: list[Callable[[], None]] = []
        self.sleeps = 0
        self._now_s = self._used_s = 0.0

    def uses(self, part_of_a_core: float) -> None:
        self._now_s += 2 * BUSY_FOR_S
        self._used_s += 2 * BUSY_FOR_S * part_of_a_core

    def turn(self) -> None:
        self.calls.pop()()

    def monotonic(self) -> float:
        return self._now_s

    def process_time(self) -> float:
        return self._used_s

    def sleep(self, seconds: float) -> None:
        self.sleeps += 1

    def call_soon_threadsafe(self, call: Callable[[], None]) -> None:
        self.calls.append(call)

    def call_later(self, seconds: float, call: Callable[[], None]) -> None:
        self.calls.append(call)


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    process = Process()
    monkeypatch.setattr(interpreter, "time", process)
    return process


@pytest.fixture
def selector(process: Process) -> Iterator[GilYield]:
    with GilYield(process) as selector:
        yield selector


def test_the_loop_of_an_idle_app_is_not_woken(process: Process, selector: GilYield):
    process.uses(0.05)

    selector.select(0)

    assert process.calls == []


def test_loop_yields_while_the_process_is_busy(process: Process, selector: GilYield):
    """Even if the engine stays busy and does not ask again."""
    process.uses(1.0)
    selector.select(0)
    selector.select(0)

    for part in (1.0, 0.5, 0.05):
        assert len(process.calls) == 1
        process.uses(part)
        process.turn()

    assert (process.sleeps, process.calls) == (2, [])


def test_loop_yields_again_when_the_process_is_busy_again(process: Process, selector: GilYield):
    for _ in range(2):
        process.uses(1.0)
        selector.select(0)
        process.turn()
        process.uses(0.0)
        process.turn()

    assert process.sleeps == 2


def test_loop_does_not_yield_to_a_stopped_engine(process: Process, selector: GilYield):
    process.uses(1.0)
    selector.select(0)

    selector.close()
    process.turn()

    assert (process.sleeps, process.calls) == (0, [])


def test_engine_continues_after_the_app_loop_closes(process: Process):
    app = asyncio.new_event_loop()
    app.close()
    with GilYield(app) as selector:
        process.uses(1.0)

        assert selector.select(0) == []


@on_a_loop
async def test_the_loop_waits_until_the_engine_has_done_its_work(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(interpreter, "WAIT_MAX_S", PATIENCE_S)
    monkeypatch.setattr(GilYield, "_is_busy", lambda self: True)
    turns, seen, over = 0, [], threading.Event()

    async def work() -> None:
        # A loop that goes on has turns during each of these, because they release the interpreter's lock.
        while len(seen) < 50 or len(set(seen[-50:])) > 1:
            over.wait(0.002)
            seen.append(turns)
        over.set()

    def count() -> bool:
        nonlocal turns
        turns += 1
        return over.is_set()

    engine = SystemHost().run_aside(work, "engine")
    await until(count)
    await engine.ended()

    assert turns == seen[-1] + 1
