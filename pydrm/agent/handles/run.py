"""Identifies the handler that started the current task or thread, for `guard_ports`, `leftovers` and logs."""

from __future__ import annotations

import contextvars
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from pydrm.agent.handles.hold import Hold


class Run:
    """
    One run of a handler.

    Attributes:
        hold: Its hold, or None once the handler has exited.
        ports: Its `guard_ports`.
        fields: Identify it in log records.
    """

    __slots__ = ("fields", "hold", "ports")

    def __init__(self, hold: Hold, ports: frozenset[int], fields: Mapping[str, object]) -> None:
        self.hold: Hold | None = hold
        self.ports = ports
        self.fields = fields


CURRENT_RUN: contextvars.ContextVar[Run | None] = contextvars.ContextVar("pydrm_run", default=None)

# Unlike `CURRENT_RUN`, this is set for every kind, and includes the hooks before and after a run.
CURRENT_HOLD: contextvars.ContextVar[Hold | None] = contextvars.ContextVar("pydrm_hold", default=None)


def log_context() -> dict[str, Any]:
    """
    Return the "resource" id, fencing "token" and "node" for which the calling code runs, or an empty dict.

    Use it to label your own log records and spans. It works in handlers, callbacks, hooks and sources, and in the tasks
    and threads that inherit their context variables.
    """
    hold = CURRENT_HOLD.get()
    return {} if hold is None else {"resource": hold.resource.id, "token": hold.token, "node": hold.node}


@contextmanager
def running_for(hold: Hold) -> Iterator[None]:
    """Set `log_context` for a handler's function that is called outside the handler's task."""
    previous = CURRENT_HOLD.set(hold)
    try:
        yield
    finally:
        CURRENT_HOLD.reset(previous)
