"""A cluster opens whole, even if it has definitions that `add` rejects. `rejected_definitions.py` lists them."""

import asyncio
import sys
import tarfile

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from pydrm import InvalidResource, Resource
from tests.scenarios.compatibility.rejected_definitions import (
    ARCHIVE,
    RUNNING,
    STORED_RESOURCES,
    UNPROTECTED,
    WEBHOOKS,
    WITH_CHECKPOINT,
    node,
)
from tests.scenarios.compatibility.stored_cluster import HOOKS, stage
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere loopback has one address")


@pytest.mark.parametrize("resource", STORED_RESOURCES, ids=lambda resource: resource.id)
def test_add_rejects_the_stored_definition(resource, tmp_path):
    with pytest.raises(InvalidResource):
        node(tmp_path).validate(resource)


@pytest.mark.slow
def test_everything_is_restored_and_only_the_unprotected_resources_fail(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    requested = set()

    async def respond(request):
        requested.add(request.path.split("/")[1])
        socket = web.WebSocketResponse()
        if not socket.can_prepare(request):
            return web.Response()
        await socket.prepare(request)
        await socket.receive()
        return socket

    async def scenario():
        async with stage(), RawTestServer(respond, host=HOOKS[0], port=HOOKS[1]), node(tmp_path) as drm:
            await drm.resume(*WEBHOOKS)
            await until(lambda: requested >= {resource.id for resource in RUNNING})
            await until(lambda: all(drm.resource(resource.id)["state"] == "failed" for resource in UNPROTECTED))

            assert [drm.get(resource.id) for resource in STORED_RESOURCES] == STORED_RESOURCES
            assert [drm.get_checkpoint(id) for id in WITH_CHECKPOINT] == [f"position of {id}" for id in WITH_CHECKPOINT]
            assert requested == {resource.id for resource in RUNNING}
            for resource in UNPROTECTED:
                assert resource.id in drm.resource(resource.id)["detail"]

            # The event of a failed webhook waits for the corrected definition.
            await drm.add(Resource.from_dict(drm.get("proxy").to_dict() | {"proxy": None}))
            await until(lambda: "proxy" in requested)

    asyncio.run(scenario())
