"""Identifies the handler that started the current task or thread, for `guard_ports` and `leftovers`."""

from __future__ import annotations

import contextvars
from collections.abc import Mapping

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
