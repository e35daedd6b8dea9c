"""
`create_lazy_task`: starts a task in the next iteration of the event loop, whatever the application's task factory.

With `asyncio.eager_task_factory`, a task runs until its first suspension before `create_task` returns. It would then
find its creator's work half done, such as the attribute that stores the task still unset.
"""

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from typing import Any


def create_lazy_task[T](
    work: Coroutine[Any, Any, T],
    *,
    name: str | None = None,
    context: Context | None = None,
    group: asyncio.TaskGroup | None = None,
) -> asyncio.Task[T]:
    """Like `create_task` of asyncio or of *group*, but *work* never starts before this returns."""
    create_task = asyncio.create_task if group is None else group.create_task
    if asyncio.get_running_loop().get_task_factory() is None:
        return create_task(work, name=name, context=context)

    async def run() -> T:
        if not is_created:
            await asyncio.sleep(0)
        return await work

    # The factory still creates the task, because tracers and error trackers rely on that.
    is_created = False
    task = create_task(run(), name=name, context=context)
    is_created = True
    # Python warns of a coroutine that is neither awaited nor closed, as happens if the task is cancelled first.
    task.add_done_callback(lambda _: work.close())
    return task
