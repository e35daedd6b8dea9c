"""A handle in a process that is near its limit of open files."""

import asyncio

import pytest

from pydrm.agent.handles.retry_schedule import FAILING_S
from pydrm.agent.pacing import file_queue
from pydrm.core.state.records.assignments import Condition
from tests.agent.agent_cluster import LoopClock
from tests.agent.handles.handlers import forever, no_route
from tests.agent.handles.one_handle import OneHandle
from tests.agent.scripted import in_virtual_time, raising, working


class Limit:
    """Has room for one handler to start at a time, unless it `is_reached`."""

    def __init__(self):
        self.is_reached, self.problem, self.raisers, self._starting = False, "", set(), set()
        self.started, self.starting = self._starting.discard, self._starting.add

    def room(self, most):
        return None if self.is_reached else 1 - len(self._starting)

    def reached(self):
        return "too many open files"

    def new_queue(self):
        files = file_queue.FileQueue(LoopClock(), may_raise=False)
        self._task = asyncio.create_task(files.run())
        return files


@pytest.fixture
def limit(monkeypatch):
    monkeypatch.setattr(file_queue, "file_limit", limit := Limit())
    return limit


@in_virtual_time
async def test_wait_for_a_file_no_longer_counts_towards_a_move_once_the_handler_starts(limit):
    limit.is_reached = True
    one = OneHandle(forever, files=limit.new_queue())
    await one.at(2)
    assert (one.handle.condition, one.handle.lacks_files) == (Condition.RETRYING, True)

    limit.is_reached = False

    await one.at(FAILING_S + 5)
    assert (one.handle.condition, one.handle.lacks_files, one.give_ups) == (Condition.OPENING, False, [])


@in_virtual_time
async def test_failing_handler_that_gets_its_files_at_once_is_given_up_in_time(limit):
    one = OneHandle(raising(no_route), files=limit.new_queue(), backoff_s=7)

    await one.at(FAILING_S + 5)

    assert one.give_ups == [FAILING_S]


@in_virtual_time
async def test_open_handler_makes_room_for_the_next(limit):
    files = limit.new_queue()
    handles = [OneHandle(working, files=files, token=token) for token in (1, 2)]

    await asyncio.sleep(1)

    assert [one.handle.condition for one in handles] == [Condition.OPEN] * 2
