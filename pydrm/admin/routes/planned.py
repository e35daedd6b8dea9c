"""Routes for planned maintenance, such as a deploy: cordon, drain, plan and move."""

from aiohttp import web

from pydrm.admin.requests.answers import MANAGER, answer, answer_of
from pydrm.admin.requests.bodies import Move, Voter, body, timeout_of
from pydrm.errors import ConfigurationError

__all__ = ["ROUTES"]

ROUTES = web.RouteTableDef()


@ROUTES.post("/v1/nodes/{change:cordon|uncordon}")
async def _cordon(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    name = (await body(request, Voter, '{"name": "..."}')).name
    manager, change = request.app[MANAGER], request.match_info["change"]
    await (manager.cordon if change == "cordon" else manager.uncordon)(name, timeout=timeout)
    return answer({f"{change}ed": name})


@ROUTES.post("/v1/nodes/drain")
async def _drain(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    name = (await body(request, Voter, '{"name": "..."}')).name
    left = await request.app[MANAGER].drain(name, timeout=timeout)
    return answer({"drained": name, "left": left})


@ROUTES.get("/v1/nodes/left")
async def _left(request: web.Request) -> web.Response:
    name = _required_param(request, "name")
    return await answer_of(lambda: request.app[MANAGER].left_at(name))


@ROUTES.get("/v1/plan")
async def _plan(request: web.Request) -> web.Response:
    without = _required_param(request, "without")
    return await answer_of(lambda: request.app[MANAGER].plan(without=without))


@ROUTES.post("/v1/resources/move")
async def _move(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    params = await body(request, Move, '{"id": "...", "node": "..."}')
    await request.app[MANAGER].move(params.id, params.node, timeout=timeout)
    return answer({"moved": params.id, "to": params.node})


def _required_param(request: web.Request, name: str) -> str:
    """Return the query parameter *name*. Raise ConfigurationError if it is missing or empty."""
    if not request.query.get(name):
        raise ConfigurationError("is missing", field=name)
    return request.query[name]
