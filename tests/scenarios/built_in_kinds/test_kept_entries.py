"""Resources that have left the list of a source with `on_missing="keep"`."""

import asyncio

from aiohttp import web

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


@with_cluster
async def test_former_server_gets_no_credentials_and_the_status_names_the_remedy(cluster):
    listed, asked = ["ann", "bob"], []

    class Listed:
        async def fetch_resources(self):
            return [{"id": id} for id in listed]

    async def respond(request):
        asked.append((request.host, request.path))
        return web.Response()

    async def define(host):
        defaults = {"kind": "http_poll", "url": f"http://{host}/{{id}}", "interval": 1, "on_request": "login"}
        await drm.add(Resource("list", kind="source.listed", on_missing="keep", defaults=defaults))
        await drm.refresh("list")
        await asyncio.sleep(2)

    async def login(request):
        request.headers["Authorization"] = "swordfish"

    drm = await cluster.start_node(lambda drm: (drm.source("listed", Listed), drm.on_request(login)))
    old, new = await cluster.serve_http(respond), await cluster.serve_http(respond)
    await define(old)
    listed.remove("ann")
    await define(new)

    await drm.pause("ann")
    await asyncio.sleep(2)
    asked.clear()
    await drm.resume("ann")
    await asyncio.sleep(5)
    assert set(asked) == {(new, "/bob")}
    assert "list it again or remove it" in drm.resource("ann")["detail"]

    listed.append("ann")
    await define(new)
    assert set(asked) == {(new, "/ann"), (new, "/bob")}
