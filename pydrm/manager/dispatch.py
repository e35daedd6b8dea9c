"""
How the methods of `ResourceManager` may be called: from any event loop, and with any form of a time limit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, cast

from pydrm.errors import Unavailable
from pydrm.text.timeouts import Timeout, seconds_of

if TYPE_CHECKING:
    from pydrm.manager.web.remote_node import RemoteNode

__all__ = ["RunsElsewhere", "Timeout", "forward_to_node", "on_node_loop", "seconds_of"]

P = ParamSpec("P")
T = TypeVar("T")


class RunsElsewhere(Unavailable):
    """This worker has no node. `worker` has."""

    def __init__(self, worker: RemoteNode) -> None:
        super().__init__("the node runs in another worker of this web server")
        self.worker = worker


class HasNode(Protocol):
    # Under which name `ResourceManager` has this object; "" for itself.
    _part: str

    def _running(self) -> Any:
        """Return the node that runs. Raises Unavailable if none does."""


S = TypeVar("S", bound=HasNode)


def on_node_loop(
    method: Callable[Concatenate[S, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    """
    Have *method* run on the event loop of the node, whichever loop it is called on.

    An app with threads calls `asyncio.run(drm.add(...))` in one of them. On that loop the answer of the node would
    never wake the caller.
    """

    async def call_here(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with contextlib.suppress(Unavailable):
            # A web server starts without waiting for its node, and may get requests before the node can take any.
            await self._running().until_begun(seconds_of(cast(Timeout, kwargs.get("timeout", 10))))
        return await method(self, *args, **kwargs)

    @wraps(method)
    async def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            loop = _loop_of(self)
        except RunsElsewhere as error:
            if error.worker.has(self._part, method.__name__):
                return cast(T, await error.worker.call(self._part, method.__name__, args, kwargs))
            loop = None
        if loop is None or loop is asyncio.get_running_loop():
            return await call_here(self, *args, **kwargs)
        if not loop.is_running():
            raise Unavailable(
                "the event loop on which this manager was started does not run now, and its node needs it: keep it "
                "running, for example by loop.run_forever() in a thread of its own"
            )
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call_here(self, *args, **kwargs), loop))

    return cast(Callable[Concatenate[S, P], Coroutine[Any, Any, T]], call)


def forward_to_node(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """
    Make *method*, which is not async, work in each worker of a web server: it asks the one that is the node.

    If that one does not answer, *method* returns the same as without a node.
    """

    @wraps(method)
    def read(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            self._running()
        except RunsElsewhere as error:
            with contextlib.suppress(Unavailable):
                return cast(T, error.worker.read(self._part, method.__name__, args, kwargs))
        except Unavailable:
            pass
        return method(self, *args, **kwargs)

    return read


def _loop_of(owner: HasNode) -> asyncio.AbstractEventLoop | None:
    try:
        loop: asyncio.AbstractEventLoop = owner._running().loop
        return loop
    except RunsElsewhere:
        raise
    except Unavailable:
        # The method reports that in its own words, after its other checks.
        return None
