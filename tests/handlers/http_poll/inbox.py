"""A poll kind whose callbacks keep their responses, and its resources."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from pydrm.core.codec import decode_checkpoint
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.delivery.callbacks import Callbacks
from pydrm.handlers.http_poll import scheduler
from pydrm.handlers.http_poll.kind import HttpPollKind
from pydrm.handlers.http_poll.response import Response
from pydrm.system.clock import Clock, SystemClock
from pydrm.testing.held.handle import Held
from tests.handlers.http_server import Site


def run_scenario(scenario: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(scenario())


class Inbox:
    """A kind whose callbacks "changes" and "responses" keep their messages."""

    def __init__(self, clock: Clock | None = None) -> None:
        self.changes: list[Response] = []
        self.responses: list[Response] = []
        self.callbacks = Callbacks()
        self.callbacks.register("changes", self._changed)
        self.callbacks.register("responses", self._responded)
        self.kind = HttpPollKind(self.callbacks, clock=clock or SystemClock(), random=random.Random(7))

    async def _changed(self, response: Response) -> None:
        self.changes.append(response)

    async def _responded(self, response: Response) -> None:
        self.responses.append(response)


def resource(at: Site, path: str = "", **fields: Any) -> Resource:
    fields = {"interval": 0.05, "on_change": "changes", "on_response": "responses"} | fields
    return Resource("r1", kind="http_poll", url=at.url + path, **fields)


def claims_from(interval_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """Polls of such an interval are claimed before they are sent, and on a busy machine they may be late."""
    monkeypatch.setattr(scheduler, "CLAIMED_FROM_S", interval_s)
    monkeypatch.setattr(scheduler, "LATE_FRACTION", 0.8)


def noted(held: Held) -> dict[str, Any]:
    assert held.checkpoint is not None
    value: dict[str, Any] = decode_checkpoint(held.checkpoint)
    return value
