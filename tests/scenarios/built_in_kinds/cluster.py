"""Real nodes and loopback servers on one event loop, in virtual time."""

import asyncio
import contextlib
import inspect
import logging
from functools import partial

from aiohttp import web

from pydrm import ResourceManager
from pydrm.testing.ports import Ports
from tests.support.virtual_time import VirtualHost, VirtualTime


def run(scenario, *arguments):
    """Call the coroutine function *scenario* with a new `Cluster` and *arguments*, and return its result."""

    async def main(cluster):
        async with cluster.cleanups:
            logging.getLogger().addHandler(cluster)
            cluster.cleanups.callback(logging.getLogger().removeHandler, cluster)
            return await scenario(cluster, *arguments)

    with VirtualTime() as clock, Ports() as ports:
        return clock.run(main(Cluster(clock, ports)))


def with_cluster(test):
    """Make the coroutine function *test*, whose first argument is a `Cluster`, an ordinary test."""

    def wrapper(**arguments):
        run(partial(test, **arguments))

    wrapper.__signature__ = inspect.signature(partial(test, None))
    return wrapper


class Cluster(logging.Handler):
    """
    Attributes:
        records: The warnings and errors that were logged.
        start_a: Starts node a of `start_pair` again.
    """

    def __init__(self, clock, ports):
        super().__init__(logging.WARNING)
        self.clock, self._ports = clock, ports
        self.records = []
        self.cleanups = contextlib.AsyncExitStack()

    def emit(self, record):
        self.records.append(record)

    def logged(self, event_name):
        return [record.getMessage() for record in self.records if getattr(record, "event_name", "") == event_name]

    async def start_node(self, register, name="a", **settings):
        """Start a node, after passing its manager to *register*."""
        settings = {"cluster": "test", "lease_ttl": 30, **settings}
        drm = ResourceManager(node=name, host=VirtualHost(self.clock, name), **settings)
        register(drm)
        await drm.start()
        self.cleanups.push_async_callback(drm.stop)
        return drm

    async def start_pair(self, register, **settings):
        """Start and return the non-voting node a and the voter b. Node b is cordoned, and nothing is rebalanced."""
        addresses = {name: self.reserve_address() for name in "ab"}
        settings |= {"peers": {"b": addresses["b"]}, "even_after": 3600}
        b = await self.start_node(register, "b", bind=addresses["b"], **settings)
        self.start_a = partial(self.start_node, register, "a", bind=addresses["a"], role="worker", **settings)
        a = await self.start_a()
        # After a first rebalancing, an uncordon postpones the next one.
        await b.balance()
        await b.cordon("b")
        return a, b

    def reserve_address(self):
        return f"127.0.0.1:{self._ports.reserve()}"

    async def serve_http(self, handler):
        """Serve the aiohttp *handler*, and return "host:port"."""

        async def respond(request):
            with contextlib.suppress(ConnectionError, AssertionError):  # the client has left
                return await handler(request)
            return web.Response()

        factory = web.Server(respond, access_log=None)
        return self._address_of(await asyncio.get_running_loop().create_server(factory, "127.0.0.1", 0))

    async def serve_tcp(self, handler):
        """Call *handler* with the reader and writer of each connection, and return "host:port"."""
        return self._address_of(await asyncio.start_server(handler, "127.0.0.1", 0))

    def _address_of(self, server):
        self.cleanups.callback(server.close)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
