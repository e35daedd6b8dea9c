"""What a handle still does in each phase of its close."""

from __future__ import annotations

import asyncio

import pytest

from pydrm.agent.handles.life_cycle import Phase
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.resource import Resource
from pydrm.testing.held import Held
from tests.waiting import until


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


async def opened():
    held = Held(kind := SlowToClose(), Resource("r1", kind="slow"))
    await held.until_open()
    return held, kind


def test_only_the_checkpoint_of_a_graceful_close_is_final(monkeypatch):
    """A final checkpoint discards the watermark, so the next holder would repeat what an interrupted handler did."""
    final = []
    monkeypatch.setattr(Held, "note", lambda *arguments, parting: final.append(parting))

    async def scenario():
        held, kind = await opened()
        held.hold.note_checkpoint(1)
        release = asyncio.create_task(held.release(60))
        await until(lambda: kind.cancellations)
        held.hold.note_checkpoint(2)
        held.handle.force_close()
        held.hold.note_checkpoint(3)
        kind.may_exit.set()
        await release

    asyncio.run(scenario())

    assert final == [False, True, False]


def test_closing_handle_takes_no_requests_and_reports_nothing():
    async def scenario():
        held, kind = await opened()
        release = asyncio.create_task(held.release(60))
        await until(lambda: kind.cancellations)

        assert (held.hold.valid, held.handle.valid) == (True, False)

        held.hold.retrying("lost")
        held.handle.reconnect("requested")
        await held.release(60)
        kind.may_exit.set()
        await release

        assert (held.conditions, kind.runs, kind.cancellations) == ([Condition.OPEN], 1, 1)

    asyncio.run(scenario())


@pytest.mark.parametrize("phase", [Phase.RUNNING, Phase.RESTARTING])
def test_force_close_revokes_and_cancels_once_and_ends_a_restart(phase):
    async def scenario():
        held, kind = await opened()
        if phase is Phase.RESTARTING:
            held.handle.reconnect("requested")
            await until(lambda: kind.cancellations)
        assert held.handle.phase is phase
        before = kind.cancellations

        for _ in range(2):
            held.handle.force_close()
            assert not held.hold.valid
            await asyncio.sleep(0)
        kind.may_exit.set()
        await asyncio.wait({held.task})

        assert (kind.runs, kind.cancellations - before, held.task.cancelled()) == (1, 1, True)

    asyncio.run(scenario())
