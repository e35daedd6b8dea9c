"""Lets a test call a manager and a `Client` in the same way."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Iterator
from typing import Any

from tests.support.waiting import PATIENCE_S

PARTS = ("applied", "budgets", "replicas", "settings", "voters", "webhooks")


def members(api: object, prefix: str = "") -> dict[str, Any]:
    """Return the public methods of *api* and of its parts, by dotted name."""
    found = {}
    for name in dir(api):
        if name in PARTS:
            found |= members(getattr(api, name), f"{name}.")
        elif not name.startswith("_"):
            found[prefix + name] = getattr(api, name)
    return found


class Blocking:
    """Wraps a manager, or a part of it, so that it is called like a client."""

    def __init__(self, wrapped: object) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._wrapped, name)
        if name in PARTS:
            return Blocking(member)

        def call(*args: object, **kwargs: object) -> object:
            result = member(*args, **kwargs)
            if inspect.isasyncgen(result):
                return iterate(result)
            return asyncio.run(result) if inspect.iscoroutine(result) else result

        return call


def iterate(entries: AsyncIterator[object]) -> Iterator[object]:
    with asyncio.Runner() as runner:
        while True:
            yield runner.run(asyncio.wait_for(anext(entries), PATIENCE_S))
