"""Decorators that route manager calls to the node's event loop, or to the web worker that runs the node."""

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
    """The node runs in another web worker, which is reachable through `worker`."""

    def __init__(self, worker: RemoteNode) -> None:
        super().__init__("the node runs in another worker of this web server")
        self.worker = worker


class HasNode(Protocol):
    # The attribute of `ResourceManager` that holds this object, or "" for the manager itself.
    _part: str

    def _running(self) -> Any:
        """Return the running node, or raise Unavailable if there is none."""


S = TypeVar("S", bound=HasNode)


def on_node_loop(
    method: Callable[Concatenate[S, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    """
    Run *method* on the node's event loop, regardless of which loop calls it.

    A threaded app may call `asyncio.run(drm.add(...))`. The node's response would never wake a caller on that loop.
    """

    async def call_here(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with contextlib.suppress(Unavailable):
            # A web server doesn't wait for its node to start, so requests may arrive before the node is ready.
            await self._running().until_begun(seconds_of(cast(Timeout, kwargs.get("timeout", 10))))
        try:
            return await method(self, *args, **kwargs)
        except Unavailable as error:
            # Before an identical replica has joined, every request times out for that one reason.
            if self._part != "replicas" and not error.stopped and (reason := _why_not_joined(self)):
                error.args = (reason,)
            raise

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
                "the event loop on which this manager was started is not running: keep it running, for example with "
                "loop.run_forever() in a dedicated thread"
            )
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call_here(self, *args, **kwargs), loop))

    return cast(Callable[Concatenate[S, P], Coroutine[Any, Any, T]], call)


def forward_to_node(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """
    Forward the synchronous *method* to the web worker that runs the node, if that is another process.

    If that worker doesn't respond, *method* behaves as if no node were running.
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


def _why_not_joined(owner: HasNode) -> str:
    with contextlib.suppress(Unavailable):
        node = owner._running()
        if node.is_identical and not node.engine.status().formed:
            return str(node.waits_for)
    return ""


def _loop_of(owner: HasNode) -> asyncio.AbstractEventLoop | None:
    try:
        loop: asyncio.AbstractEventLoop = owner._running().loop
        return loop
    except RunsElsewhere:
        raise
    except Unavailable:
        # The method raises its own error, after its other checks.
        return None
