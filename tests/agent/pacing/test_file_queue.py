"""`FileQueue`; tests/system/test_file_limit.py tests it with real descriptors."""

import asyncio

import pytest

from pydrm.agent.pacing import file_queue
from pydrm.agent.pacing.file_queue import FileQueue
from pydrm.system import file_limit
from tests.agent.agent_cluster import LoopClock
from tests.agent.scripted import in_virtual_time


@pytest.fixture
def room_for_three(monkeypatch):
    free = file_limit._RESERVE_MAX + 3 * file_limit._FILES_PER_START
    monkeypatch.setattr(file_limit, "_limits", lambda: [1_000_000] * 2)
    monkeypatch.setattr(file_limit, "_count_free", lambda limit, enough: free)
    monkeypatch.setattr(file_queue, "file_limit", file_limit.FileLimit())


@pytest.mark.usefixtures("room_for_three")
@in_virtual_time
async def test_burst_of_starts_uses_up_the_counted_descriptors():
    queue = FileQueue(LoopClock(), may_raise=False)
    starts = [asyncio.create_task(queue.enter(token, print)) for token in range(40)]

    await asyncio.sleep(0.01)

    assert [start.done() for start in starts] == [True] * 3 + [False] * 37
    for start in starts:
        start.cancel()
