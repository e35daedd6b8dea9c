"""
`HoldHooks`: the app's functions that are called when this node gets a resource, and when it gives one up.

    Rule 1.  `on_assigned` ends before the first connection of a hold is made. If it raises, that was a failed try.
    Rule 2.  `on_released` is called once for each hold whose `on_assigned` has ended, after the last connection.
    Rule 3.  While the hold is valid, the next holder waits for `on_released`. If the lease was over before, another
             node may hold the resource already. After a crash it is not called.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable

from pydrm.agent.handles.hold import Hold
from pydrm.errors import ConfigurationError
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.agent.hold_hooks")

HoldHook = Callable[[Hold], Awaitable[object]]


class HoldHooks:
    """Several functions of one sort are called one after the other, in the order in which they were registered."""

    def __init__(self) -> None:
        self._assigned: list[HoldHook] = []
        self._released: list[HoldHook] = []

    def on_assigned(self, hook: HoldHook) -> None:
        """Register *hook*. Raises `ConfigurationError` if it is no async function."""
        self._assigned.append(_checked(hook, "on_assigned"))

    def on_released(self, hook: HoldHook) -> None:
        """Register *hook*. Raises `ConfigurationError` if it is no async function."""
        self._released.append(_checked(hook, "on_released"))

    async def assigned(self, hold: Hold) -> None:
        """Call the functions for a hold that begins. Their errors are raised, and Fenced if *hold* is over before."""
        for hook in self._assigned:
            hold.may_call()
            try:
                await hook(hold)
            finally:
                hold.call_ends()

    async def released(self, hold: Hold, timeout_s: float) -> None:
        """
        Call the functions for a hold that ends; cancel them after *timeout_s*.

        Their errors are logged: nothing can be tried again. If this call is cancelled, the rest is left out.
        """
        if not self._released:
            return
        fields = {"resource": hold.resource.id, "token": hold.token, "node": hold.node}
        hold.call_begins()
        try:
            async with asyncio.timeout(timeout_s):
                for hook in self._released:
                    try:
                        await hook(hold)
                    except Exception:  # the border to the app's code
                        logger.exception("on_released failed", extra=event("callback.failed", fields))
        except TimeoutError:
            logger.warning(
                "on_released took longer than %.3g s and was cancelled",
                timeout_s,
                extra=event("callback.overdue", fields),
            )
        finally:
            hold.call_ends()


def _checked(hook: HoldHook, name: str) -> HoldHook:
    if not inspect.iscoroutinefunction(hook):
        raise ConfigurationError(f"{hook!r} must be an async function, because it runs on the event loop", field=name)
    return hook
