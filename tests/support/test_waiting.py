"""The wait helpers. If they ignored `PYDRM_LATE`, `tox -e late` would pass without checking anything."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from tests.agent.agent_cluster import VirtualLoop
from tests.support import waiting
from tests.support.virtual_time import VirtualTime


@pytest.fixture
def sleeps(monkeypatch):
    """The intervals for which the helpers would have slept, with `PYDRM_LATE=7`."""
    seen = []

    async def sleep(seconds):
        seen.append(seconds)

    monkeypatch.setattr(waiting, "LATE_S", 7)
    monkeypatch.setattr(waiting, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))
    monkeypatch.setattr(waiting, "time", SimpleNamespace(**vars(time) | {"sleep": seen.append}))
    return seen


def test_waits_are_late_on_request(sleeps):
    asyncio.run(waiting.until(lambda: sleeps))
    waiting.wait_until(lambda: len(sleeps) == 2)

    assert sleeps == [7, 7]


def test_waits_in_virtual_time_are_never_late(sleeps):
    with VirtualTime() as clock:
        clock.run(waiting.until(lambda: sleeps))
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(waiting.until(lambda: len(sleeps) == 2))

    assert max(sleeps) <= 0.05


def test_failed_wait_describes_its_problem(monkeypatch):
    monkeypatch.setattr(waiting, "PATIENCE_S", 0)

    with pytest.raises(TimeoutError, match="no holder"):
        asyncio.run(waiting.until(lambda: False, lambda: "no holder"))
    with pytest.raises(AssertionError, match="no holder"):
        waiting.wait_until(lambda: False, lambda: "no holder")
