"""Routes for events and webhook deliveries."""

from __future__ import annotations

import attrs
from aiohttp import web

from pydrm.admin.requests.answers import MANAGER, answer
from pydrm.admin.requests.bodies import Discard, EventToPublish, EventToTest, Replay, body, timeout_of
from pydrm.kinds.webhook import fields_of

__all__ = ["ROUTES"]

ROUTES = web.RouteTableDef()


@ROUTES.post("/v1/events")
async def _publish(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    event = await body(request, EventToPublish, '{"topic": "...", "payload": ..., "event_id": "..."}')
    manager = request.app[MANAGER]
    published = await manager.publish(
        event.topic,
        event.content,
        event_id=event.event_id,
        to=event.to,
        content_type=event.content_type,
        timeout=timeout,
    )
    return answer(attrs.asdict(published))


@ROUTES.post("/v1/webhooks/test")
async def _test(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    event = await body(request, EventToTest, '{"resource": "...", "topic": "...", "payload": ...}')
    attempt = await request.app[MANAGER].webhooks.test(
        event.resource, event.topic, event.content, content_type=event.content_type, timeout=timeout
    )
    return answer(fields_of(attempt) | {"definition": attempt.resource.to_dict()})


@ROUTES.get("/v1/webhooks/failed")
async def _failed(request: web.Request) -> web.Response:
    failed = await request.app[MANAGER].webhooks.failed(request.query.get("resource"))
    return answer([attrs.asdict(row) for row in failed])


@ROUTES.get("/v1/webhooks/waiting")
async def _waiting(request: web.Request) -> web.Response:
    failed = await request.app[MANAGER].webhooks.failed(request.query.get("resource"), waiting=True)
    return answer([attrs.asdict(row) for row in failed])


@ROUTES.post("/v1/webhooks/replay")
async def _replay(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    params = await body(request, Replay, '{"resource": ..., "event_ids": [...]}')
    webhooks = request.app[MANAGER].webhooks
    return answer({"replayed": await webhooks.replay(params.resource, event_ids=params.event_ids, timeout=timeout)})


@ROUTES.post("/v1/webhooks/discard")
async def _discard(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    params = await body(request, Discard, '{"resource": ..., "event_ids": [...]}')
    webhooks = request.app[MANAGER].webhooks
    count = await webhooks.discard(params.resource, event_ids=params.event_ids, waiting=params.waiting, timeout=timeout)
    return answer({"discarded": count})
