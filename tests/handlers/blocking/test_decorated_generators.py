"""Functions with a `yield`, under decorators that return their own generator class, as loguru's `catch` does."""

from collections.abc import AsyncGenerator, Generator
from functools import wraps

import pytest

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.failure_rules.third_party import ThirdParty
from tests.support.waiting import until


class AsyncProxy(AsyncGenerator):
    def __init__(self, inner):
        self.inner = inner

    async def asend(self, value):
        return await self.inner.asend(value)

    async def athrow(self, *error):
        return await self.inner.athrow(*error)


class Proxy(Generator):
    def __init__(self, inner):
        self.inner = inner

    def send(self, value):
        return self.inner.send(value)

    def throw(self, *error):
        return self.inner.throw(*error)


def decorated(function, proxy, times):
    inner = decorated(function, proxy, times - 1) if times > 1 else function
    return wraps(inner)(lambda argument: proxy(inner(argument)))


async def serve(cluster, kind, password=None):
    server = ThirdParty(kind, password)
    cluster.cleanups.callback(server.close)
    return server, await server.start()


@pytest.mark.parametrize("times", [1, 2])
@pytest.mark.parametrize("kind", ["websocket", "http_stream"])
@with_cluster
async def test_connect_hook_encloses_the_connection(cluster, kind, times):
    server, fields = await serve(cluster, kind, "secret")
    events = []

    async def log_in(connect):
        connect.headers["Authorization"] = "secret"
        yield
        events.append("closed")

    drm = await cluster.start_node(lambda drm: drm.on_connect(decorated(log_in, AsyncProxy, times)))
    await drm.add(Resource("r", kind=kind, on_connect="log_in", **fields))
    await until(lambda: drm.resource("r")["state"] == "open")
    events.append("open")
    await drm.stop()

    assert (server.accepted, events) == (["secret"], ["open", "closed"])


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("proxy", [Proxy, AsyncProxy])
@pytest.mark.parametrize("site", ["on_message", "on_request", "on_assigned", "on_attempt", "handler"])
@pytest.mark.plants_bug
@with_cluster
async def test_yield_elsewhere_is_reported(cluster, site, proxy):
    """Registration only looks through one decorator."""

    async def yields(argument):
        yield

    function = decorated(yields if proxy is AsyncProxy else lambda argument: (yield), proxy, 2)
    function.__name__ = "hook"
    kind = {"on_message": "websocket", "handler": "hook"}.get(site, "webhook")
    fields = {} if site == "handler" else (await serve(cluster, kind))[1]
    if site in ("on_message", "on_request"):
        fields[site] = "hook"

    drm = await cluster.start_node(lambda drm: getattr(drm, site)(function))
    await drm.add(Resource("r", kind=kind, **fields))
    await drm.publish("orders", {})

    await until(lambda: any(f"{site} must not yield" in cluster.format(record) for record in cluster.records))
