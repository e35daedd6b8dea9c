"""
`Callbacks`: the app's functions that receive messages, by the stable names that definitions use; `call` calls one.

A replicated definition holds no function, so the name must be registered on each node that may hold it.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from pydrm.agent.handles.hold import Hold
from pydrm.agent.handles.message import Message
from pydrm.errors import ConfigurationError, Elsewhere, Fenced
from pydrm.handlers.delivery.counters import Counts
from pydrm.handlers.delivery.log_fields import log_fields
from pydrm.system.log import event

# Takes a `Message`, or the subclass of the resource's kind. Only http_poll uses a result.
Callback = Callable[[Any], Awaitable[Any]]


class Callbacks:
    def __init__(self) -> None:
        self._callbacks: dict[str, Callback] = {}

    def register(self, name: str, callback: Callback) -> None:
        """
        Register *callback* as *name*.

        Raises:
            ConfigurationError: *callback* is not an async function, or *name* is taken.
        """
        if not isinstance(name, str) or not name:
            raise ConfigurationError(f"must be a name that is not empty, not {name!r}", field="on_message")
        if not inspect.iscoroutinefunction(callback):
            raise ConfigurationError(
                f"{name!r} must be an async function, because it runs on the event loop", field="on_message"
            )
        if name in self._callbacks:
            raise ConfigurationError(f"{name!r} is registered already", field="on_message")
        self._callbacks[name] = callback

    def named_by(self, hold: Hold, name: str) -> Callback | None:
        """
        Return the callback *name* of *hold*'s definition; None if *name* is "".

        Raises:
            Elsewhere: This node has no such callback. The node where the resource was added had one, so others may.
        """
        callback = self._callbacks.get(name)
        if name and callback is None:
            raise Elsewhere(f"no callback {name!r} is registered on node {hold.node!r}")
        return callback

    def get(self, name: str) -> Callback | None:
        return self._callbacks.get(name)

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._callbacks))


class CallbackFailed(Exception):
    """A callback raised an error, which is counted and logged already."""


async def call(
    callback: Callback | None,
    message: Message,
    counts: Counts,
    logger: logging.Logger,
    *,
    consequence: str = "it does not get this message again",
    let_through: tuple[type[Exception], ...] = (),
) -> Any:
    """
    Call *callback* with *message* and return its result.

    *message* must be decoded already: the hold is checked here, right before the call. Decoding a long message takes
    milliseconds, and if the process is frozen meanwhile, another node may have taken the resource over.

    Args:
        callback: None: only check the hold.
        consequence: The effect of an error of the callback, for the log.
        let_through: Errors of the callback that are raised as they are, and neither counted nor logged.

    Raises:
        Fenced: The hold is over; *callback* was not called.
        CallbackFailed: *callback* raised an error.
    """
    hold = message.hold
    if callback is None:
        refuse_late(hold, counts)
        return None
    hold.call_begins()
    begun = counts.now()
    # The last thing before the call: a process that is frozen in between calls under an old token when it continues.
    if not hold.valid:
        hold.call_ends()
        raise _late(hold, counts)
    try:
        return await callback(message)
    except let_through:
        raise
    except Exception:
        # Any error of the app's code: one message must not cost the connection.
        counts.callback_failures += 1
        logger.exception("a callback failed; %s", consequence, extra=event("callback.failed", log_fields(hold)))
        raise CallbackFailed from None
    finally:
        counts.callback_seconds.note(counts.now() - begun)
        hold.call_ends()


def refuse_late(hold: Hold, counts: Counts) -> None:
    """If *hold* is over, count a message as dropped and raise Fenced."""
    if not hold.valid:
        raise _late(hold, counts)


def _late(hold: Hold, counts: Counts) -> Fenced:
    """Count a message as dropped, and return the error to raise."""
    counts.dropped_messages += 1
    return Fenced(f"a message for resource {hold.resource.id!r} came when token {hold.token} was over")
