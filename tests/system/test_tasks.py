"""`create_lazy_task` under each kind of task factory."""

import asyncio
import inspect

import pytest

from pydrm.system.tasks import create_lazy_task

FACTORIES = {
    "default": None,
    "tracing": lambda loop, work, **options: asyncio.Task(work, loop=loop, **options),
    "eager": asyncio.eager_task_factory,
}

each_factory = pytest.mark.parametrize("factory", FACTORIES.values(), ids=FACTORIES)


@each_factory
def test_task_starts_after_its_creator_has_stored_it(factory):
    tasks = []

    async def is_stored():
        return asyncio.current_task() in tasks

    async def scenario():
        asyncio.get_running_loop().set_task_factory(factory)
        async with asyncio.TaskGroup() as group:
            tasks.append(create_lazy_task(is_stored()))
            tasks.append(create_lazy_task(is_stored(), group=group))
        return [task.result() for task in tasks]

    assert asyncio.run(scenario()) == [True, True]


@each_factory
def test_task_that_is_cancelled_at_once_never_starts(factory):
    async def scenario():
        asyncio.get_running_loop().set_task_factory(factory)
        queue = asyncio.Queue()
        work = queue.put("started")
        task = create_lazy_task(work)
        task.cancel()
        await asyncio.wait({task})
        assert queue.empty() and inspect.getcoroutinestate(work) == inspect.CORO_CLOSED

    asyncio.run(scenario())
