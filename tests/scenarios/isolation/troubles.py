"""What can go wrong for one customer. A new trouble is one row of `TROUBLES`."""

import asyncio
import base64
import contextlib
import gzip
import json
import random
import tempfile
import threading
from functools import cache
from pathlib import Path

from aiohttp import web

from pydrm import DrmError
from tests.handlers.self_signed import SelfSigned
from tests.scenarios.isolation.provider import kind_of
from tests.scenarios.isolation.world import CALLBACK_KINDS, HOOK_KINDS, HTTP_KINDS, SAME, UNRESOLVED, Trouble

BUILT_IN = tuple(kind for kind in HTTP_KINDS if kind != "custom")
LASTING = ("websocket", "http_stream", "custom")
MEGABYTE = 1_000_000

# --- servers ---------------------------------------------------------------------------------------------------------


async def hang(*_):
    await asyncio.Event().wait()


async def hang_webhooks(provider, request):
    return await (hang() if kind_of(request) == "webhook" else provider.serve(request))


async def trickle(provider, request):
    transport = request.transport
    transport.write(b"HTTP/1.1 200 OK\r\nX-Slow: ")
    while not transport.is_closing():
        transport.write(b"x")
        await asyncio.sleep(2)
    return web.Response()


async def reset(provider, request):
    request.transport.abort()
    return web.Response()


def status(code, body=b"", **headers):
    async def respond(provider, request):
        return web.Response(status=code, body=body, headers={k.replace("_", "-"): v for k, v in headers.items()})

    return respond


async def redirect(provider, request):
    return web.Response(status=307, headers={"Location": f"{request.path}?{random.random()}"})


def send(count, message):
    """Send *count* messages with every fifth number. A request gets one."""

    async def respond(provider, request):
        if kind_of(request) not in LASTING:
            return web.Response(text=message(), content_type="application/json")
        return await provider.push(request, lambda: [message()] * count * (provider.newest % 5 == 0))

    return respond


@cache
def large_list():
    return json.dumps([{"id": number, "name": "x" * 20} for number in range(20_000)])


@cache
def bomb():
    return gzip.compress(b" " * 200 * MEGABYTE, compresslevel=1)


async def send_bomb(provider, request):
    return web.Response(body=bomb(), headers={"Content-Encoding": "gzip", "Content-Type": "text/event-stream"})


# --- the app's code --------------------------------------------------------------------------------------------------


def block(_):
    threading.Event().wait(120)


async def fail(_):
    raise ValueError("the record is invalid: " + "x" * 100_000)


def log_in(connect):
    socket = connect.open()
    socket.send("token")
    socket.receive()


async def log_in_async(connect):
    socket = await connect.open()
    await socket.send({"type": "auth", "token": "token-0123456789"})
    await socket.receive()
    connect.hold.wrap_send(socket.send)


async def publish_in_a_loop(message):
    for _ in range(100 * (message.data["n"] % 5 == 0)):
        await message.publish("ann", "x" * 200_000)


async def save_checkpoints(message):
    for number in range(10):
        await message.checkpoint(f"{message.data['n']} {number} ".ljust(4000, "x"))


# --- actions ---------------------------------------------------------------------------------------------------------


async def flood_channels(world):
    while True:
        world.provider.flood_channels(10_000, b'{"n": 0}')
        await asyncio.sleep(10)


async def expect_full_store(world):
    await asyncio.sleep(world.trouble.seconds - 1)
    assert world.nodes[0].status()["event_store"]["dropped"]


async def send_large_requests(world):
    await asyncio.sleep(5)
    for resource in world.troubled:
        for number in range(4):
            image = base64.b64encode(random.Random(number).randbytes(180_000)).decode()
            await world.as_app(world.nodes[0].send(resource.id, json.dumps({"image": image})))
    world.provider.drop_troubled()


async def add_unresolved(world):
    hosts = [f"host-{number}.{UNRESOLVED}" for number in range(20)]
    await add(world, [world.resource(f"ann:{kind}:{host}", host, "ann") for kind in BUILT_IN for host in hosts])


async def redefine(world):
    for version in range(20):
        values = {f"key{number}": f"{version} {number}".ljust(100, "x") for number in range(500)}
        await add(world, [world.resource(resource.id, SAME, "ann", **values) for resource in world.troubled])
        await asyncio.sleep(4)


async def reconnect(world):
    while True:
        for resource in world.troubled:
            with contextlib.suppress(DrmError):
                await world.as_app(world.nodes[0].reconnect(resource.id))
        await asyncio.sleep(0.5)


async def fan_out(world):
    """Publish one event for 1,000 webhooks, each with its own HTTPS server."""
    directory = world.cluster.cleanups.enter_context(tempfile.TemporaryDirectory())
    certificate, webhooks = SelfSigned(Path(directory, "server")), []
    context, factory = certificate.context(), web.Server(world.provider.handle, access_log=None)
    for number in range(1000):
        server = await asyncio.get_running_loop().create_server(factory, "127.0.0.1", 0, ssl=context)
        world.cluster.cleanups.callback(server.close)
        id = f"ann:webhook:tls{number}"
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}/{id}"
        webhooks.append(world.resource(id, SAME, "ann", url=url, topics="ann", tls_ca=str(certificate.certificate)))
    await add(world, webhooks)
    await asyncio.sleep(5)
    await world.as_app(world.nodes[0].publish("ann", {"n": 0}))
    await asyncio.sleep(15)
    assert all(world.provider.arrived_at[webhook.id] for webhook in webhooks)


async def refresh(world):
    await asyncio.gather(*(world.as_app(world.nodes[0].refresh(resource.id)) for resource in world.troubled))


async def add(world, resources):
    await world.as_app(world.nodes[0].add(resources, timeout=60))


def own_topic(kind):
    return {"topics": "ann"} if kind == "webhook" else {}


def own_budget(kind):
    return {"budget": "ann"}


def redirects(kind):
    return {"follow_redirects": True} if kind in ("websocket", "http_poll", "source.http") else {}


def rarely(seconds):
    return lambda kind: {"http_poll": {"interval": seconds}, "source.http": {"poll": seconds}}.get(kind, {})


QUOTA = status(429, Retry_After="80000")

TROUBLES = {
    "server hangs": Trouble(HTTP_KINDS, copies=60, fields=rarely(5), respond=hang, failing=BUILT_IN),
    "server trickles": Trouble(BUILT_IN, respond=trickle, failing=BUILT_IN),
    "server resets": Trouble(HTTP_KINDS, copies=6, respond=reset, failing=HTTP_KINDS),
    "server redirects in a loop": Trouble(BUILT_IN, fields=redirects, respond=redirect, failing=BUILT_IN),
    "server sends huge errors": Trouble(HTTP_KINDS, respond=status(500, b"x" * 5 * MEGABYTE), failing=HTTP_KINDS),
    "server sends huge headers": Trouble(BUILT_IN, respond=status(400, Reason="x" * MEGABYTE), failing=BUILT_IN),
    "server floods": Trouble(LASTING, copies=1, respond=send(10_000, lambda: '{"n": 0}')),
    "server floods a channel": Trouble(("redis_pubsub",), copies=1, action=flood_channels),
    "server sends large messages": Trouble(BUILT_IN, copies=1, fields=rarely(10), respond=send(5, large_list)),
    "server sends garbage": Trouble(BUILT_IN, respond=send(1000, lambda: "[" * 5000)),
    "server sends a gzip bomb": Trouble(BUILT_IN, copies=1, fields=rarely(20), respond=send_bomb),
    "name server hangs": Trouble((), action=add_unresolved),
    "key is revoked": Trouble(HTTP_KINDS, copies=6, respond=status(401), failing=HTTP_KINDS),
    "server is unavailable": Trouble(BUILT_IN, respond=status(503), failing=("http_poll",)),
    "server is unavailable for a budget group": Trouble(BUILT_IN, fields=own_budget, respond=status(503)),
    "daily quota": Trouble(BUILT_IN, respond=QUOTA, cooldown_s=66, seconds=80),
    "daily quota of a budget group": Trouble(BUILT_IN, fields=own_budget, respond=QUOTA),
    "callback raises": Trouble(CALLBACK_KINDS, callback=fail, failing=CALLBACK_KINDS),
    "callback hangs": Trouble(CALLBACK_KINDS, copies=6, callback=hang),
    "plain callback hangs": Trouble(CALLBACK_KINDS, copies=12, fields=own_budget, callback=block),
    "callback publishes in a loop": Trouble(
        ("websocket", "webhook"),
        copies=1,
        fields=own_topic,
        callback=publish_in_a_loop,
        action=expect_full_store,
        respond=hang_webhooks,
    ),
    "callback saves large checkpoints": Trouble(("websocket",), copies=20, callback=save_checkpoints),
    "hook raises": Trouble(HOOK_KINDS, hook=fail, failing=HOOK_KINDS),
    "hook hangs": Trouble(HOOK_KINDS, copies=60, fields=rarely(5), hook=hang, failing=HOOK_KINDS),
    "plain logins hang": Trouble(("websocket",), copies=180, hook=log_in, respond=hang, failing=("websocket",)),
    "large requests after a login": Trouble(("websocket",), copies=1, hook=log_in_async, action=send_large_requests),
    "large definitions": Trouble(CALLBACK_KINDS, action=redefine),
    "reconnects in a loop": Trouble(action=reconnect),
    "one event for 1,000 webhooks": Trouble((), action=fan_out, seconds=40),
    "1,000 polls at once": Trouble(("http_poll",), copies=1000, fields=rarely(3600), action=refresh, seconds=24),
}
