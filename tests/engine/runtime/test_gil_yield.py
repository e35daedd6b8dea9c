"""
`GilYield`: when the app's loop lets the engine's thread run, and for how long.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from pydrm.engine.runtime import gil_yield as right_of_way
from pydrm.engine.runtime.gil_yield import BUSY_FOR_S, GilYield
from pydrm.engine.runtime.host import SystemHost
from tests.engine.loops import on_a_loop
from tests.waiting import PATIENCE_S, until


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
    monkeypatch.setattr(right_of_way, "time", process)
    return process


@pytest.fixture
def selector(process: Process) -> Iterator[GilYield]:
    with GilYield(process) as selector:
        yield selector


def test_the_loop_of_an_idle_app_is_not_woken(process: Process, selector: GilYield):
    process.uses(0.05)

    selector.select(0)

    assert process.calls == []


def test_the_loop_gives_way_for_as_long_as_the_process_is_busy(process: Process, selector: GilYield):
    """Also if the engine does not come to ask again, and although it stays at work."""
    process.uses(1.0)
    selector.select(0)
    selector.select(0)

    for part in (1.0, 0.5, 0.05):
        assert len(process.calls) == 1
        process.uses(part)
        process.turn()

    assert (process.sleeps, process.calls) == (2, [])


def test_it_gives_way_again_when_the_process_is_busy_again(process: Process, selector: GilYield):
    for _ in range(2):
        process.uses(1.0)
        selector.select(0)
        process.turn()
        process.uses(0.0)
        process.turn()

    assert process.sleeps == 2


def test_it_gives_no_way_to_an_engine_that_has_ended(process: Process, selector: GilYield):
    process.uses(1.0)
    selector.select(0)

    selector.close()
    process.turn()

    assert (process.sleeps, process.calls) == (0, [])


def test_the_engine_goes_on_when_the_loop_of_the_app_is_closed(process: Process):
    app = asyncio.new_event_loop()
    app.close()
    with GilYield(app) as selector:
        process.uses(1.0)

        assert selector.select(0) == []


@on_a_loop
async def test_the_loop_waits_until_the_engine_has_done_its_work(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(right_of_way, "WAIT_MOST_S", PATIENCE_S)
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
