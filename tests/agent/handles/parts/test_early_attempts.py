"""Requests for an early attempt are merged, spaced, and never dropped."""

import asyncio
import inspect

import pytest

from pydrm.agent.handles.parts.early_attempts import SPACING_S, EarlyAttempts
from tests.support.virtual_time import VirtualTime


class ManualClock:
    now_s = 0.0

    def now(self) -> float:
        return self.now_s


async def ends_wait(early: EarlyAttempts) -> bool:
    return await early.wait(asyncio.sleep(0.01))


def test_requests_are_merged_and_spaced() -> None:
    async def scenario() -> None:
        early = EarlyAttempts(clock := ManualClock())
        for _ in range(100):
            early.request()
        assert [await ends_wait(early), early.is_wanted] == [True, False]

        early.request()
        assert not await ends_wait(early)

        clock.now_s += SPACING_S
        assert await ends_wait(early)

    asyncio.run(scenario())


def test_shorter_delay_does_not_replace_a_longer_one() -> None:
    async def scenario() -> None:
        early = EarlyAttempts(clock := ManualClock())
        early.postpone(600)
        early.postpone(1)
        early.request()

        clock.now_s += 599
        assert not await ends_wait(early)
        clock.now_s += 1
        assert await ends_wait(early)

    asyncio.run(scenario())


def test_request_waits_for_the_delay_of_the_server() -> None:
    async def scenario() -> None:
        early = EarlyAttempts(clock := ManualClock())
        early.postpone(600)

        early.request()

        assert not await ends_wait(early)
        clock.now_s += 600
        assert await ends_wait(early)

    asyncio.run(scenario())


def test_wait_outside_a_task_leaves_no_unawaited_coroutine() -> None:
    """The handle of a killed process gets here if its handler raises while it is being closed."""

    async def scenario() -> None:
        waiting = asyncio.sleep(1)
        failed = asyncio.get_running_loop().create_future()

        def outside_a_task() -> None:
            try:
                EarlyAttempts(ManualClock()).wait(waiting).send(None)
            except RuntimeError as error:
                failed.set_exception(error)

        asyncio.get_running_loop().call_soon(outside_a_task)

        with pytest.raises(RuntimeError):
            await failed
        assert inspect.getcoroutinestate(waiting) == inspect.CORO_CLOSED

    asyncio.run(scenario())


def test_regular_attempt_serves_the_requests_before_it() -> None:
    early = EarlyAttempts(ManualClock())
    early.request()

    early.served()

    assert not asyncio.run(ends_wait(early))


@pytest.mark.parametrize("ends_a_wait", [True, False])
def test_request_takes_effect_after_a_delay_that_grows_while_it_waits(ends_a_wait: bool) -> None:
    async def scenario() -> None:
        early = EarlyAttempts(clock)
        early.postpone(10)
        early.request()
        waiting = asyncio.create_task(early.wait(clock.sleep(3600)) if ends_a_wait else early.wait_for_spacing())
        await clock.sleep(5)

        early.postpone(60)

        await clock.sleep(59)
        assert not waiting.done()
        await clock.sleep(2)
        assert waiting.done()

    with VirtualTime() as clock:
        clock.run(scenario())
