"""Routes for cluster status, nodes, voters, rebalancing, protocol upgrades and cluster-wide settings."""

import attrs
from aiohttp import web

from pydrm.admin.requests.answers import MANAGER, answer, answer_of
from pydrm.admin.requests.bodies import Init, Recovery, SettingsChange, Voter, body, timeout_of

__all__ = ["ROUTES"]

ROUTES = web.RouteTableDef()


@ROUTES.get("/v1/status")
async def _status(request: web.Request) -> web.Response:
    return await answer_of(request.app[MANAGER].status)


@ROUTES.get("/v1/nodes")
async def _nodes(request: web.Request) -> web.Response:
    return await answer_of(lambda: request.app[MANAGER].status()["nodes"])


@ROUTES.post("/v1/voters/{change:add|remove|replace}")
async def _change_voters(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    name = (await body(request, Voter, '{"name": "..."}')).name
    voters = request.app[MANAGER].voters
    changes = {"add": voters.add, "remove": voters.remove, "replace": voters.replace}
    await changes[request.match_info["change"]](name, timeout=timeout)
    return await answer_of(lambda: {"voters": request.app[MANAGER].status()["voters"]})


@ROUTES.post("/v1/replicas/init")
async def _init(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    init = await body(request, Init, '{"replicas": 3}')
    founded = await request.app[MANAGER].replicas.init(init.replicas, replaces=init.replaces, timeout=timeout)
    return answer(attrs.asdict(founded))


@ROUTES.post("/v1/replicas/recover")
async def _recover(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    force = (await body(request, Recovery, '{"force": true}')).force
    return answer(attrs.asdict(await request.app[MANAGER].replicas.recover(force=force, timeout=timeout)))


@ROUTES.post("/v1/balance")
async def _balance(request: web.Request) -> web.Response:
    await request.app[MANAGER].balance(timeout=timeout_of(request))
    return answer({"balanced": True})


@ROUTES.post("/v1/nodes/forget")
async def _forget_node(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    name = (await body(request, Voter, '{"name": "..."}')).name
    await request.app[MANAGER].forget_node(name, timeout=timeout)
    return answer({"forgotten": name})


@ROUTES.post("/v1/upgrade/finish")
async def _finish_upgrade(request: web.Request) -> web.Response:
    return answer({"protocol": await request.app[MANAGER].finish_upgrade(timeout=timeout_of(request))})


@ROUTES.get("/v1/settings")
async def _settings(request: web.Request) -> web.Response:
    return answer(request.app[MANAGER].settings.get())


@ROUTES.post("/v1/settings")
async def _change_settings(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    change = await body(request, SettingsChange, '{"lease_ttl": 5}')
    settings = request.app[MANAGER].settings
    await settings.set(lease_ttl=change.lease_ttl, timeout=timeout)
    return answer(settings.get())
