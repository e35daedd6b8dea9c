"""The test doubles warn about exactly those calls that a node rejects."""

import asyncio

import pytest
from aiohttp import web

from pydrm import ConfigurationError, Permanent, Resource
from pydrm.handlers.custom import kind_of
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from pydrm.testing.recorded import RecordedHold, recorded_message
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.support.enum_members import as_members

CALLS = {
    "a valid event": lambda message: message.publish("orders", {}, event_id="e1"),
    "a numeric id": lambda message: message.publish("orders", {}, event_id=41),
    "an invalid topic": lambda message: message.publish("new orders", {}),
    "an invalid payload": lambda message: message.publish("orders", {1, 2}),
    "reply": lambda message: message.reply("thanks"),
    "state": lambda message: message.state,
    "reconnect": lambda message: message.reconnect(),
    "fail": lambda message: message.fail(Permanent("revoked")),
}


async def rejected_calls(message):
    rejected = []
    for name, call in CALLS.items():
        try:
            if asyncio.iscoroutine(result := call(message)):
                await result
        except (AttributeError, ConfigurationError, Permanent) as error:
            rejected.append((name, type(error)))
    return rejected


async def respond(request):
    if "Upgrade" not in request.headers:
        return web.Response(text="data: 1\n\n", content_type="text/event-stream")
    await (socket := web.WebSocketResponse()).prepare(request)
    await socket.send_str("1")
    async for _ in socket:
        pass
    return socket


@pytest.mark.parametrize(
    ("kind", "scheme", "fields"),
    [
        ("websocket", "ws", {"on_message": "try_all"}),
        ("http_stream", "http", {"on_message": "try_all"}),
        ("http_poll", "http", {"on_change": "try_all", "interval": 60}),
    ],
)
@with_cluster
async def test_message_raises_where_a_node_does(cluster, kind, scheme, fields):
    on_a_node = []

    async def try_all(message):
        on_a_node.append(await rejected_calls(message))

    resource = Resource("r1", kind=kind, url=f"{scheme}://{await cluster.serve_http(respond)}/", **fields)
    drm = await cluster.start_node(lambda drm: drm.on_message(try_all))
    await drm.add(resource)
    await asyncio.sleep(2)

    assert await rejected_calls(recorded_message("1", RecordedHold(resource))) == on_a_node[0]


def test_handler_can_publish_in_a_conformance_check():
    async def handler(hold):
        asyncio.get_running_loop().call_soon((has_yielded := asyncio.Event()).set)
        await hold.publish("orders", {})
        assert has_yielded.is_set()
        hold.ready()
        await asyncio.Event().wait()

    async def scenario():
        held = Held(kind_of("mine", handler, clock=SystemClock(), random=None), Resource("r1", kind="mine"))
        await held.until_open()
        await held.release()

    asyncio.run(scenario())


def test_doubles_have_the_values_of_enum_members_as_on_a_node(pydrm_connect, pydrm_request, pydrm_message):
    def seen(form):
        fields = {"id": form("r"), "url": form("https://example.com"), "headers": form({"X-Region": "eu"})}
        connect, request = pydrm_connect(subscribe=form(["a"]), **fields), pydrm_request(topic=form("a"), **fields)
        event = pydrm_message("1", hold=pydrm_connect(kind=form("http_stream")).hold, event=form("trade"))
        shared = [(one.url, one.headers, one.resource) for one in (connect, request)]
        return repr([shared, connect.subscribe, request.topic, event.event])

    assert seen(as_members) == seen(lambda same: same)


def test_handler_gets_the_values_of_enum_members_in_a_conformance_check():
    async def handler(hold):
        hold.ready(f"in {hold.resource['region']}")
        await asyncio.Event().wait()

    async def scenario():
        resource = Resource("r1", kind="mine", region=as_members("eu"))
        held = Held(kind_of("mine", handler, clock=SystemClock(), random=None), resource)
        await held.until_open()
        await held.release()
        return [detail for _, detail in held.told]

    assert "in eu" in asyncio.run(scenario())
