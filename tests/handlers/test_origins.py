"""Where the failures of websockets and HTTP streams are said to arise."""

import asyncio
import socket

import pytest

from pydrm import Resource
from pydrm.core.state.records.failures import Fault, Origin
from pydrm.handlers.http_stream.kind import HttpStreamKind
from pydrm.handlers.websocket.kind import WebsocketKind
from pydrm.testing.held.handle import Held
from tests.handlers.blocking.feed import feed
from tests.support.waiting import until


async def first_fault(kind, resource):
    held = Held(kind, resource)
    await until(lambda: held.context.attempts.verdict.fault)
    fault = held.context.attempts.verdict.fault
    await held.release()
    return Fault(fault.origin, fault.cause)


@pytest.mark.parametrize(
    ("kind", "name", "scheme"), [(WebsocketKind, "websocket", "ws"), (HttpStreamKind, "http_stream", "http")]
)
@pytest.mark.parametrize(
    ("has_proxy", "expected"),
    [
        (False, Fault(Origin.THIRD_PARTY, "the server refused the connection")),
        (True, Fault(Origin.UNKNOWN, "the connection failed")),
    ],
)
def test_refused_connection_is_the_third_partys_unless_a_proxy_refused_it(kind, name, scheme, has_proxy, expected):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        fields = {"proxy": f"http://{address}"} if has_proxy else {}
        resource = Resource("r", kind=name, url=f"{scheme}://{address}/", **fields)

        assert asyncio.run(first_fault(kind(), resource)) == expected


def test_hook_that_fails_while_the_connection_is_open_is_the_apps_fault():
    async def renew(connect):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail_when_open(connect.hold))
            yield

    async def fail_when_open(hold):
        await until(lambda: hold.sends)
        raise ConnectionError("the database is down")

    async def scenario():
        kind = WebsocketKind()
        kind.hooks.register("renew", renew)
        async with feed() as url:
            return await first_fault(kind, Resource("r", kind="websocket", url=url, on_connect="renew"))

    assert asyncio.run(scenario()) == Fault(Origin.APP, "an internal error occurred")
