"""Webhooks that were stored on Python 3.11 still sign their events with the same keys."""

import asyncio
import tarfile

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from standardwebhooks import Webhook

from tests.scenarios.compatibility.older_python import ARCHIVE, KEYS, WEBHOOKS, node
from tests.scenarios.compatibility.stored_cluster import HOOKS, stage
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.linux
def test_stored_events_arrive_with_valid_signatures(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    verified = set()

    async def respond(request):
        id = request.path.removeprefix("/")
        Webhook(KEYS[id][0]).verify(await request.read(), dict(request.headers))
        verified.add(id)
        return web.Response()

    async def scenario():
        async with stage(), RawTestServer(respond, host=HOOKS[0], port=HOOKS[1]), node(tmp_path) as drm:
            await drm.resume(*KEYS)
            await until(lambda: verified == KEYS.keys())

            tokens = {view.resource: view.token for view in drm.assignments()}
            assert {view.resource: view.token for view in await drm.add(WEBHOOKS)} == tokens

    asyncio.run(scenario())
