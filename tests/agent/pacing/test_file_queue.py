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


@pytest.mark.usefixtures("room_for_three")
@in_virtual_time
async def test_cancelled_starts_take_no_descriptors():
    queue = FileQueue(LoopClock(), may_raise=False)
    starts = [asyncio.create_task(queue.enter(token, print)) for token in range(7)]
    await asyncio.sleep(0)

    for start in starts[3:6]:
        start.cancel()
    for token in range(3):
        queue.started(token)
    running = asyncio.create_task(queue.run())
    await asyncio.sleep(0.01)

    assert starts[6].done()
    running.cancel()


@in_virtual_time
async def test_end_of_a_wait_is_logged_once_the_problem_has_passed(monkeypatch, caplog):
    limit = file_limit.FileLimit()
    monkeypatch.setattr(file_queue, "file_limit", limit)
    monkeypatch.setattr(file_limit, "_PROBLEM_S", 3600)
    queue = FileQueue(LoopClock(), may_raise=False)
    running = asyncio.create_task(queue.run())
    for token in range(3):
        monkeypatch.setattr(limit, "room", lambda most: None)
        start = asyncio.create_task(queue.enter(token, lambda reason: None))
        await asyncio.sleep(1)
        monkeypatch.setattr(limit, "room", lambda most: 1)
        await start
        await asyncio.sleep(1)
    assert len(caplog.messages) == 1

    monkeypatch.setattr(file_limit, "_PROBLEM_S", 0)
    await asyncio.sleep(20)

    assert caplog.messages[1:] == ["resources no longer wait for files"]
    running.cancel()


@in_virtual_time
async def test_handle_lacks_files_only_while_it_waits_after_the_report(monkeypatch):
    limit, reports = file_limit.FileLimit(), []
    monkeypatch.setattr(file_queue, "file_limit", limit)
    monkeypatch.setattr(limit, "room", lambda most: None)
    queue = FileQueue(LoopClock(), may_raise=False)
    start = asyncio.create_task(queue.enter(7, reports.append))
    await asyncio.sleep(0)
    assert not queue.has_reported(7)

    running = asyncio.create_task(queue.run())
    await asyncio.sleep(1)
    assert (len(reports), queue.has_reported(7), queue.has_reported(8)) == (1, True, False)

    monkeypatch.setattr(limit, "room", lambda most: 1)
    assert await start
    assert not queue.has_reported(7)
    running.cancel()
