"""
Health probes for orchestrators, and the metrics endpoint for Prometheus.

    /livez   fails once the node has stopped on its own, because only a process restart can fix that
    /readyz  fails until the node has joined, and again as soon as it starts shutting down
    /metrics node and cluster metrics

A later loss of quorum fails neither probe. Otherwise all replicas would leave the load balancer at once, and in
Kubernetes they would lose the DNS names that they need to find each other again.
"""

from collections.abc import Awaitable, Callable, MutableMapping
from http import HTTPStatus
from typing import Any

import attrs

from pydrm.errors import ConfigurationError
from pydrm.system.threads import to_thread

PATHS = ("/livez", "/readyz", "/metrics")

Message = MutableMapping[str, Any]


@attrs.frozen
class Health:
    """
    The liveness and readiness of a node.

    Attributes:
        failure: Why the node stopped on its own, or "" if it did not.
        unready: Why the process should not receive requests, or "" if it is ready.
    """

    failure: str
    unready: str


@attrs.frozen
class ProbeResponse:
    status: HTTPStatus
    body: str
    content_type: str = "text/plain; charset=utf-8"


class Probes:
    """
    A read-only ASGI app that serves the probes and metrics: `app.mount("/drm", drm.probes())`.

    Args:
        metrics: Returns the body of /metrics; called in a thread. Raises ConfigurationError if metrics are unavailable.
        elsewhere: Returns a function that forwards the request to another process, or None to respond locally.
    """

    def __init__(
        self,
        health: Callable[[], Health],
        metrics: Callable[[], str],
        elsewhere: Callable[[], Callable[[str], Awaitable[ProbeResponse]] | None] = lambda: None,
    ) -> None:
        self._health = health
        self._metrics = metrics
        self._elsewhere = elsewhere

    async def answer(self, path: str) -> ProbeResponse:
        """Return the response to a GET of *path*, which is one of `PATHS`."""
        if path in PATHS and (other := self._elsewhere()) is not None:
            return await other(path)
        match path:
            case "/livez":
                return _ok_unless(self._health().failure)
            case "/readyz":
                health = self._health()
                return _ok_unless(health.failure or health.unready)
            case "/metrics":
                return await self._metrics_response()
            case _:
                return ProbeResponse(HTTPStatus.NOT_FOUND, f"not found; valid paths: {', '.join(PATHS)}\n")

    async def _metrics_response(self) -> ProbeResponse:
        try:
            text = await to_thread(self._metrics)
        except ConfigurationError as error:
            return ProbeResponse(HTTPStatus.NOT_IMPLEMENTED, f"{error}\n")
        return ProbeResponse(HTTPStatus.OK, text, "text/plain; version=0.0.4; charset=utf-8")

    async def __call__(
        self, scope: Message, receive: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]]
    ) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
            return
        if scope["type"] != "http":
            # According to the ASGI specification, the server then continues without lifespan events.
            raise NotImplementedError(f"unsupported ASGI scope type: {scope['type']}")
        if scope["method"] in ("GET", "HEAD"):
            response = await self.answer(scope["path"].removeprefix(scope.get("root_path", "")))
        else:
            response = ProbeResponse(HTTPStatus.METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n")
        body = response.body.encode()
        headers = [(b"content-type", response.content_type.encode()), (b"content-length", str(len(body)).encode())]
        await send({"type": "http.response.start", "status": int(response.status), "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})


def _ok_unless(reason: str) -> ProbeResponse:
    return (
        ProbeResponse(HTTPStatus.SERVICE_UNAVAILABLE, f"{reason}\n") if reason else ProbeResponse(HTTPStatus.OK, "ok\n")
    )
