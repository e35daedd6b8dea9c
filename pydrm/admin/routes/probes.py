"""Routes for health probes and metrics. They require no authentication and accept any Host header."""

from aiohttp import web

from pydrm.admin.requests.answers import MANAGER
from pydrm.monitoring.probes import PATHS

__all__ = ["ROUTES"]


async def _probe(request: web.Request) -> web.Response:
    found = await request.app[MANAGER].probes().answer(request.path)
    return web.Response(status=found.status, text=found.body, headers={"Content-Type": found.content_type})


ROUTES = [web.get(path, _probe) for path in PATHS]
