"""Three nodes in virtual time, each with its own copy of the printed code, as if it were a process."""

import asyncio

from pydrm import ResourceManager
from pydrm.testing.ports import Ports


class RealCluster:
    """Starts the nodes in real time instead, for a real server. The exit stack *cleanups* stops them."""

    def __init__(self, cleanups):
        self.cleanups = cleanups

    async def start_node(self, register, name, **settings):
        drm = ResourceManager(cluster="test", node=name, lease_ttl=60, stall_timeout=60, **settings)
        register(drm)
        await drm.start()
        self.cleanups.push_async_callback(drm.stop)
        return drm


async def start_three(cluster, register, **settings):
    """Start the voter a and the non-voting nodes b and c, which may stop. Return them by name."""
    address = f"127.0.0.1:{cluster.cleanups.enter_context(Ports()).reserve()}"
    settings |= {"peers": {"a": address}}
    nodes = {"a": await cluster.start_node(register, "a", bind=address, **settings)}
    for name in "bc":
        nodes[name] = await cluster.start_node(register, name, role="worker", **settings)
    return nodes


async def until(condition):
    async with asyncio.timeout(600):
        while not condition():
            await asyncio.sleep(0.1)


async def all_open(drm):
    """Wait until every resource is open, and check that all three nodes hold some."""
    await until(lambda: {row["state"] for row in drm.resources()} == {"open"})
    assert {row["holder"] for row in drm.resources()} == {"a", "b", "c"}
