"""Routes for budgets: rate limits and quotas shared by all nodes."""

from typing import Any

from aiohttp import web

from pydrm.admin.requests.answers import MANAGER, answer, answer_of
from pydrm.admin.requests.bodies import Group, body, timeout_of
from pydrm.config.budget_limits import LIMITS
from pydrm.errors import ClusterRefused, ConfigurationError
from pydrm.system.threads import to_thread

__all__ = ["ROUTES"]

ROUTES = web.RouteTableDef()


@ROUTES.get("/v1/budgets")
async def _budgets(request: web.Request) -> web.Response:
    return await answer_of(request.app[MANAGER].budgets.list)


@ROUTES.post("/v1/budgets")
async def _set_budget(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    limits = await body(request, dict[str, Any], '{"group": "...", "connections": 10, ...}')
    group = limits.pop("group", None)
    for name in limits:
        if name not in LIMITS:
            raise ConfigurationError(f"unknown limit; valid limits: {', '.join(LIMITS)}", field=name)
    if not isinstance(group, str):
        raise ConfigurationError("is required and must be a string", field="group")
    budgets = request.app[MANAGER].budgets
    groups = await budgets.set(group, timeout=timeout, **limits)
    used = sum(row["resources"] for row in await to_thread(budgets.list) if row["group"] in groups)
    return answer({"set": group, "groups": groups, "resources": used})


@ROUTES.post("/v1/budgets/remove")
async def _remove_budget(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    group = (await body(request, Group, '{"group": "..."}')).group
    if not await request.app[MANAGER].budgets.remove(group, timeout=timeout):
        raise ClusterRefused(f"{group!r} has no budget", reason="not-found")
    return answer({"removed": group})


@ROUTES.post("/v1/budgets/resume")
async def _resume_group(request: web.Request) -> web.Response:
    timeout = timeout_of(request)
    group = (await body(request, Group, '{"group": "..."}')).group
    if not await request.app[MANAGER].budgets.resume(group, timeout=timeout):
        raise ClusterRefused(f"{group!r} is not held back", reason="not-found")
    return answer({"resumed": group})
