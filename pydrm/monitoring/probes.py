"""
`Probes`: tells an orchestrator and Prometheus how a node is.

    /livez   red after the node has ended by itself, because only a new process helps
    /readyz  red until the node has joined, and from the moment on in which it stops
    /metrics numbers of the node and its cluster

A majority that is lost later makes neither red. Otherwise all replicas would leave the load balancer at once, and in
Kubernetes they would lose the names by which they find each other again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from http import HTTPStatus
from typing import Any

import attrs

from pydrm.errors import ConfigurationError

PATHS = ("/livez", "/readyz", "/metrics")

Message = MutableMapping[str, Any]


@attrs.frozen
class Health:
    """
    Attributes:
        failure: Why the node has ended by itself; "" if it has not.
        unready: Why the process is to get no requests, whether not yet or not any more; "" if it is.
    """

    failure: str
    unready: str


@attrs.frozen
class ProbeAnswer:
    status: HTTPStatus
    body: str
    content_type: str = "text/plain; charset=utf-8"


class Probes:
    """
    An ASGI app that changes nothing, for `app.mount("/drm", drm.probes())`.

    Args:
        metrics: Returns the answer to /metrics, on a thread of its own. Raises ConfigurationError if there is none.
        elsewhere: Returns the function that answers in place of this process; None if this process does.
    """

    def __init__(
        self,
        health: Callable[[], Health],
        metrics: Callable[[], str],
        elsewhere: Callable[[], Callable[[str], Awaitable[ProbeAnswer]] | None] = lambda: None,
    ) -> None:
        self._health = health
        self._metrics = metrics
        self._elsewhere = elsewhere

    async def answer(self, path: str) -> ProbeAnswer:
        """Answer a GET of *path*, which is one of `PATHS`."""
        if path in PATHS and (other := self._elsewhere()) is not None:
            return await other(path)
        match path:
            case "/livez":
                return _green_unless(self._health().failure)
            case "/readyz":
                health = self._health()
                return _green_unless(health.failure or health.unready)
            case "/metrics":
                return await self._answer_metrics()
            case _:
                return ProbeAnswer(HTTPStatus.NOT_FOUND, f"there are {', '.join(PATHS)}\n")

    async def _answer_metrics(self) -> ProbeAnswer:
        try:
            # Counting 100,000 resources takes some tenths of a second.
            text = await asyncio.to_thread(self._metrics)
        except ConfigurationError as error:
            return ProbeAnswer(HTTPStatus.NOT_IMPLEMENTED, f"{error}\n")
        return ProbeAnswer(HTTPStatus.OK, text, "text/plain; version=0.0.4; charset=utf-8")

    async def __call__(
        self, scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
    ) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
            return
        if scope["type"] != "http":
            # The ASGI specification has a server go on without a lifespan then.
            raise NotImplementedError(f"probes have no {scope['type']}")
        if scope["method"] in ("GET", "HEAD"):
            answer = await self.answer(scope["path"].removeprefix(scope.get("root_path", "")))
        else:
            answer = ProbeAnswer(HTTPStatus.METHOD_NOT_ALLOWED, "only GET and HEAD\n")
        body = answer.body.encode()
        headers = [(b"content-type", answer.content_type.encode()), (b"content-length", str(len(body)).encode())]
        await send({"type": "http.response.start", "status": int(answer.status), "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})


def _green_unless(reason: str) -> ProbeAnswer:
    return ProbeAnswer(HTTPStatus.SERVICE_UNAVAILABLE, f"{reason}\n") if reason else ProbeAnswer(HTTPStatus.OK, "ok\n")
