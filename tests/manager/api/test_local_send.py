"""`send` on the node that holds the resource: its timeout, and the timers that it needs."""

import asyncio
import contextlib

import pytest

from pydrm import Resource, ResourceManager, Unavailable
from pydrm.agent.handles.interface.hold import context_of

registrations = pytest.mark.parametrize("is_built_in", [False, True])


@contextlib.asynccontextmanager
async def holding(is_built_in, sender):
    async def handler(hold):
        context_of(hold).connection.set_sender(sender, is_built_in=is_built_in)
        hold.ready()
        await asyncio.Event().wait()

    drm = ResourceManager(cluster="orders", node="a", lease_ttl=60)
    drm.handler("line", handler)
    async with drm:
        await drm.add(Resource("r", kind="line"), timeout=60)
        await drm.send("r", "first", timeout=60)
        yield drm


@registrations
def test_sender_is_cancelled_at_the_timeout(is_built_in):
    stopped = []

    async def sender(data):
        if data == "hang":
            try:
                await asyncio.Event().wait()
            finally:
                stopped.append(data)
        return data

    async def scenario():
        async with holding(is_built_in, sender) as drm:
            with pytest.raises(Unavailable, match="the handler timed out; it is unknown") as unknown:
                await drm.send("r", "hang", timeout=0.5)

            assert (unknown.value.unsent, stopped) == (False, ["hang"])
            assert (await drm.send("r", "next")).reply == "next"

    asyncio.run(scenario())


def test_built_in_sender_needs_one_timer_and_no_loop_iteration(monkeypatch):
    async def sender(data):
        pass

    async def scenario():
        loop, timers = asyncio.get_running_loop(), []
        async with holding(True, sender) as drm:
            with monkeypatch.context() as patch:
                call_at = loop.call_at
                patch.setattr(loop, "call_at", lambda *a, **k: timers.append(call_at(*a, **k)) or timers[-1])
                loop.call_soon(timers.append, None)
                await drm.send("r", "hello")

            assert [timer.cancelled() for timer in timers] == [True]

    asyncio.run(scenario())
