"""Runs a scenario with a whole node in virtual time."""

from aiohttp import web

from pydrm import ResourceManager
from tests.support.virtual_time import VirtualHost, VirtualTime


def run(scenario, respond, **settings):
    async def main():
        factory = web.Server(respond, access_log=None)
        async with (
            await clock.loop.create_server(factory, "127.0.0.1", 0) as server,
            ResourceManager(cluster="c", node="a", lease_ttl=30, host=VirtualHost(clock, 1), **settings) as drm,
        ):
            await scenario(drm, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")

    with VirtualTime() as clock:
        clock.run(main())
