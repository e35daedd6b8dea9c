"""
The tasks of one run of a discord.py client: which ones a move waits for, and which ones are lost if it cancels them.

All names here are undocumented. If discord.py renames a module of `LISTENER_MODULES`, those listeners are cancelled
without a wait or a count. If it renames another name, a move waits for too many tasks, and counts them.
"""

import asyncio
from types import FrameType
from typing import Any

from pydrm import Hold
from pydrm.integrations._cancellations import Cancellations
from pydrm.integrations._listeners import finish_cancelling, module_of, started_by

PACKAGE = "discord."
# Events and prefix commands; slash commands; views and modals; and three kinds of messages with `delete_after`.
LISTENER_MODULES = (
    "discord.client",
    "discord.app_commands.",
    "discord.ui.",
    "discord.message",
    "discord.interactions",
    "discord.webhook.",
)
# The functions in which a view waits for its timeout, and in which a client closes.
VIEW_TIMER = "__timeout_task_impl"
CLOSER = "_close"
# The events about the connection. The next holder gets its own, and `on_ready` may never return.
CONNECTION_EVENTS = tuple(
    f"on_{event}" for event in ("connect", "disconnect", "ready", "resumed", "shard_", "socket_", "guild_available")
)


class BotTasks:
    def __init__(self, hold: Hold, client: object) -> None:
        self._hold = hold
        self._client = client
        self._handler = asyncio.current_task()
        self._cancellations = Cancellations()
        self._is_set_up = False
        self._background: set[asyncio.Task[Any]] = set()
        self._cancelled: set[asyncio.Task[Any]] = set()
        # For each background task, from just before the client closes.
        self._while_closing: dict[asyncio.Task[Any], Cancellations] = {}

    def listeners(self) -> list[asyncio.Task[Any]]:
        return [task for task, frame in started_by(*LISTENER_MODULES).items() if _is_listener(frame)]

    def cleaning_up(self) -> list[asyncio.Task[Any]]:
        """Return the background tasks that seem to be cancelled already."""
        return [task for task in self._background if task.cancelling()]

    def end_setup(self) -> None:
        """
        Remember the tasks that `setup_hook` has started for the client or its cogs, as the next holder's will.

        A task that refers to neither may serve the whole application, as that of a connection pool does. Idempotent.
        """
        if self._is_set_up:
            return
        self._is_set_up = True
        owners = {id(one) for one in (self._client, *getattr(self._client, "cogs", {}).values())}
        for task, frame in started_by("").items():
            is_ours = task is self._handler or module_of(frame).startswith(("pydrm.", PACKAGE))
            if not is_ours and not owners.isdisjoint(map(id, frame.f_locals.values())):
                self._background.add(task)

    def cancel(self) -> None:
        """Cancel the tasks that discord.py has started since the last call, and count the listeners among them."""
        self.end_setup()
        self._while_closing = self._while_closing or {task: Cancellations(task) for task in self._background}
        tasks = {
            task: frame
            for task, frame in started_by(PACKAGE).items()
            if task not in self._cancelled and frame.f_code.co_name != CLOSER
        }
        lost = sum(map(_is_listener, tasks.values()))
        self._hold.note_loss("listeners or delayed deletions were cancelled, and Discord won't repeat them", lost)
        for task in tasks:
            task.cancel()
        self._cancelled.update(tasks)

    async def close(self) -> None:
        """End all tasks. Call this after the client's `close`, which may need its background tasks, or start others."""
        self.cancel()
        for task, cancellations in self._while_closing.items():
            if cancellations.count <= 0:  # otherwise its cog has cancelled it, and it may be cleaning up
                task.cancel()
        await finish_cancelling(self._cancelled | self._background, self._cancellations)


def _is_listener(frame: FrameType) -> bool:
    return (
        module_of(frame).startswith(LISTENER_MODULES)
        and frame.f_code.co_name not in (VIEW_TIMER, CLOSER)
        # The task's name has the event too, but a task factory may replace it.
        and not str(frame.f_locals.get("event_name")).startswith(CONNECTION_EVENTS)
    )
