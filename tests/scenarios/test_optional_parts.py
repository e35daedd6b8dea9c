"""A node runs without the parts that its settings and resources don't use, so a reader can skip them too."""

import subprocess
import sys

import pytest

OPTIONAL = (
    "admin",
    "cli",
    "client",
    "engine.discovery",
    "engine.links.exit_watch",
    "engine.runtime.exit_notices",
    "handlers.http_poll",
    "handlers.http_stream",
    "handlers.redis",
    "handlers.webhook",
    "handlers.websocket",
    "integrations",
    "manager.web.lifespan",
    "manager.web.remote_node",
    "manager.web.workers",
    "sources.formats",
    "sources.http",
    "sources.sync",
    "testing",
)

PROGRAM = """
import asyncio, sys

sys.modules.update(dict.fromkeys(f"pydrm.{name}" for name in sys.argv[1:]))  # importing them now fails
from pydrm import Resource, ResourceManager

async def main():
    drm, opened = ResourceManager(cluster="orders", node="a"), asyncio.Event()

    @drm.handler("mine")
    async def mine(hold):
        hold.ready()
        opened.set()
        await asyncio.Event().wait()

    async with drm:
        await drm.add(Resource("one", kind="mine"))
        await opened.wait()

asyncio.run(main())
"""


@pytest.mark.costly
def test_a_node_runs_without_the_optional_parts() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM, *OPTIONAL], check=True, timeout=60)
