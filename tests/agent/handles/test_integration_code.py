"""The agent treats the code of `pydrm.integrations` as the application's, although it is in pydrm's package."""

import asyncio
from types import FunctionType

import pytest

from pydrm import Permanent, Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster


def in_module(name, function):
    return FunctionType(function.__code__, {**globals(), "__name__": name})


async def reject():
    raise Permanent("the grant was revoked")


async def poll():
    await asyncio.Future()


@pytest.mark.parametrize(("module", "state"), [("pydrm.integrations.oauth", "failed"), ("pydrm.agent", "retrying")])
@with_cluster
async def test_error_of_an_integration_counts_in_a_task_group(cluster, module, state):
    async def handler(hold):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(in_module(module, reject)())

    drm = await cluster.start_node(lambda drm: drm.handler("bot", handler))
    await drm.add(Resource("bot", kind="bot"))
    await asyncio.sleep(5)

    assert drm.resource("bot")["state"] == state


@pytest.mark.parametrize(("module", "reports"), [("pydrm.integrations.aiogram", 1), ("pydrm.agent", 0)])
@with_cluster
async def test_task_that_an_integration_leaves_running_is_reported(cluster, module, reports):
    tasks = []

    async def handler(hold):
        tasks.append(asyncio.create_task(in_module(module, poll)()))
        hold.ready()
        await asyncio.Future()

    drm = await cluster.start_node(lambda drm: drm.handler("bot", handler))
    await drm.add(Resource("bot", kind="bot"))
    await asyncio.sleep(1)
    await drm.remove("bot")
    await asyncio.sleep(10)
    tasks[0].cancel()

    assert len(cluster.logged("resource.left_running")) == reports
