"""
`Callbacks`: the registry of the application's message callbacks, by the names used in definitions.

Functions cannot be replicated, so a callback must be registered on every node that may hold the resource.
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

# Takes a `Message` or a kind-specific subclass. Only http_poll uses the return value.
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
            raise ConfigurationError(f"must be a non-empty name, not {name!r}", field="on_message")
        if not inspect.iscoroutinefunction(callback):
            raise ConfigurationError(
                f"{name!r} must be an async function, because it runs on the event loop", field="on_message"
            )
        if name in self._callbacks:
            raise ConfigurationError(f"{name!r} is already registered", field="on_message")
        self._callbacks[name] = callback

    def named_by(self, hold: Hold, name: str) -> Callback | None:
        """
        Return the callback *name* for *hold*, or None if *name* is empty.

        Raises:
            Elsewhere: The callback is not registered on this node, but other nodes may have it.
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
    """A callback raised an exception, which has already been counted and logged."""


async def call(
    callback: Callback | None,
    message: Message,
    counts: Counts,
    logger: logging.Logger,
    *,
    consequence: str = "the message is not redelivered",
    let_through: tuple[type[Exception], ...] = (),
) -> Any:
    """
    Call *callback* with *message* and return its result.

    *message* must already be decoded, because the hold is checked right before the call. Decoding a large message takes
    milliseconds, and if the process is frozen during that time, another node may have taken over the resource.

    Args:
        callback: If None, only the hold is checked.
        consequence: The effect of a callback failure, for the log message.
        let_through: Exception types that propagate unchanged, without being counted or logged.

    Raises:
        Fenced: The hold has ended; *callback* was not called.
        CallbackFailed: *callback* raised an error.
    """
    hold = message.hold
    if callback is None:
        drop_if_fenced(hold, counts)
        return None
    hold.call_begins()
    begun = counts.now()
    # Check as late as possible: a process frozen after this check resumes with a stale fencing token.
    if not hold.valid:
        hold.call_ends()
        raise _late(hold, counts)
    try:
        return await callback(message)
    except let_through:
        raise
    except Exception:
        # Application code may raise anything, and one message must not close the connection.
        counts.callback_failures += 1
        logger.exception("a callback failed; %s", consequence, extra=event("callback.failed", log_fields(hold)))
        raise CallbackFailed from None
    finally:
        counts.callback_seconds.note(counts.now() - begun)
        hold.call_ends()


def drop_if_fenced(hold: Hold, counts: Counts) -> None:
    """If *hold* has ended, count a dropped message and raise Fenced."""
    if not hold.valid:
        raise _late(hold, counts)


def _late(hold: Hold, counts: Counts) -> Fenced:
    """Count a message as dropped, and return the error to raise."""
    counts.dropped_messages += 1
    return Fenced(f"a message for resource {hold.resource.id!r} arrived after token {hold.token} expired")
