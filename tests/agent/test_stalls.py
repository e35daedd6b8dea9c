"""`RunningTask`: which resource is named for a block. `test_supervisor.py` tests when it is blamed."""

import asyncio

import pytest

from pydrm import Hold, Resource
from pydrm.agent.stalls import RunningTask
from pydrm.testing.held.handle import Held


class StartsWriter:
    """Starts a task of the app that outlives the hold, as a callback does that creates a shared writer on demand."""

    def __init__(self) -> None:
        self.started = asyncio.Event()
        self.may_write = asyncio.Event()

    async def run(self, hold: Hold) -> None:
        self.writer = asyncio.create_task(self.write())
        self.started.set()
        await asyncio.Event().wait()

    async def write(self) -> str | None:
        await self.may_write.wait()
        running = RunningTask()()
        return running and running.resource


@pytest.mark.parametrize(("hold_is", "named"), [("valid", "bob"), ("expired by the block", "bob"), ("released", None)])
def test_inherited_context_names_a_resource_only_until_its_hold_has_ended(hold_is: str, named: str | None):
    async def main() -> str | None:
        held = Held(kind := StartsWriter(), Resource("bob", kind="feed"))
        await kind.started.wait()
        if hold_is == "released":
            await held.release()
        elif hold_is == "expired by the block":
            held.lease.deadline = 0.0
        kind.may_write.set()
        try:
            return await kind.writer
        finally:
            await held.release()

    assert asyncio.run(main()) == named
