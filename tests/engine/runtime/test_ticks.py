"""`Ticks`: a tick follows each wakeup and each scheduled deadline."""

import asyncio

from pydrm.engine.runtime.ticks import Ticks
from tests.engine.loops import on_a_loop
from tests.support.waiting import until


class Ticking:
    """A tick target with a settable next deadline."""

    def __init__(self, deadline_s: float = 1000.0) -> None:
        self.count = 0
        self.asked: list[int] = []
        self.deadline_s = deadline_s
        self.ticks = Ticks(self._tick, deadline_s=self._until_next)
        self.then = lambda: None

    def _tick(self) -> None:
        self.count += 1
        self.then()

    def _until_next(self) -> float:
        self.asked.append(self.count)
        return self.deadline_s


@on_a_loop
async def test_many_wakeups_cause_one_tick():
    it = Ticking()
    for _ in range(3):
        it.ticks.wake()
    await asyncio.sleep(0.01)

    assert it.count == 1
    it.ticks.stop()


@on_a_loop
async def test_next_deadline_is_queried_after_each_tick():
    """A tick may postpone the deadline."""
    it = Ticking(0.001)
    it.ticks.wake()
    await until(lambda: it.count >= 3)
    it.ticks.stop()

    assert it.asked[:3] == [1, 2, 3]


@on_a_loop
async def test_a_tick_that_wakes_itself_needs_no_timer():
    it = Ticking()
    it.then = lambda: it.ticks.wake() if it.count < 3 else None
    it.ticks.wake()
    await asyncio.sleep(0.01)

    assert (it.count, it.asked) == (3, [3])
    it.ticks.stop()


@on_a_loop
async def test_ticking_continues_after_a_failed_tick():
    it = Ticking(0.001)

    def fail() -> None:
        if it.count == 1:
            asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
            raise ZeroDivisionError

    it.then = fail
    it.ticks.wake()
    await until(lambda: it.count >= 2)
    it.ticks.stop()


@on_a_loop
async def test_no_ticks_after_stop():
    it = Ticking(0.001)
    it.ticks.wake()
    await until(lambda: it.count >= 1)
    it.ticks.stop()
    it.ticks.wake()
    before = it.count
    await asyncio.sleep(0.02)

    assert it.count == before
