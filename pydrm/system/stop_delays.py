"""
`delay_stop`: work that a stopping node waits for, although no resource owns it.

A process usually exits right after its node has stopped, which cancels all tasks. A hook's own work is awaited with its
resource, but that holds up the handover, and ends with the hook's timeout.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# Each task removes itself. Several threads may use the set, each with its own event loop.
_tasks: set[asyncio.Task[Any]] = set()
# For each node that is stopping: a function that returns the seconds for which it will still wait, and its event loop.
_stops: dict[Callable[[], float], asyncio.AbstractEventLoop] = {}


def delay_stop(task: asyncio.Task[Any], /) -> float:
    """
    Make a node that stops on the event loop of *task* wait for it, until `drain_timeout` after the stop began.

    Use it for work that must not be interrupted, such as saving a new refresh token. The node waits after it has handed
    over its resources and left the cluster, so *task* must not need a hold or the node. If time runs out, the node logs
    a warning, and stops without cancelling *task*. Call this on that event loop; it doesn't need a running node.

    Returns:
        The seconds for which a stopping node will still wait, or infinity if none is stopping. Use it to avoid starting
        what cannot finish. To ask again, repeat the call.

    Raises:
        TypeError: *task* is not an `asyncio.Task`.
    """
    if not asyncio.isfuture(task) or not hasattr(task, "get_name"):
        raise TypeError(f"expected a task, as from asyncio.create_task, not {type(task).__name__}")
    if task not in _tasks:
        _tasks.add(task)
        task.add_done_callback(_tasks.discard)
    left = (max(left_s(), 0.0) for left_s, loop in _stops.copy().items() if loop is task.get_loop())
    return min(left, default=math.inf)


@contextmanager
def stopping(left_s: Callable[[], float]) -> Iterator[None]:
    """Record that a node is stopping on the running event loop. *left_s* returns for how long it may still wait."""
    _stops[left_s] = asyncio.get_running_loop()
    try:
        yield
    finally:
        del _stops[left_s]


def delaying_tasks() -> list[asyncio.Task[Any]]:
    """Return the unfinished tasks of the running event loop that were passed to `delay_stop`."""
    loop = asyncio.get_running_loop()
    return [task for task in _tasks.copy() if task.get_loop() is loop and not task.done()]
