"""Three nodes with default settings, in virtual time: healthy resources of every kind beside one troubled customer."""

import asyncio
import contextlib
import contextvars
import inspect
import json
import os
import socket
import tempfile
import threading
from collections.abc import Callable
from unittest import mock

import attrs

from pydrm import Resource, ResourceManager
from tests.scenarios.failure_rules.third_party import SIGNING_KEY
from tests.scenarios.isolation.provider import Provider, is_troubled
from tests.support.virtual_time import VirtualHost

HTTP_KINDS = ("websocket", "http_stream", "http_poll", "webhook", "source.http", "custom")
KINDS = (*HTTP_KINDS, "redis_pubsub", "redis_stream")
CALLBACK_KINDS = ("websocket", "http_stream", "http_poll", "redis_pubsub", "redis_stream")
HOOK_KINDS = ("websocket", "http_stream", "http_poll", "webhook")
SAME, OTHER, UNRESOLVED = "same.test", "other.test", "unresolved.test"

EVERY_S = 2.0
ON_TIME_S = EVERY_S + 1
JOIN_S = 4.0

# The node for whose app the current code runs, so that the benchmark can tell it from the servers and the engines.
APP = contextvars.ContextVar("app", default="")


@attrs.frozen
class Trouble:
    """
    What goes wrong for the customer ann. She has *copies* resources of each of *kinds*, at the host `SAME`.

    Attributes:
        fields: Returns further fields for a kind.
        respond: Serves her HTTP requests, like `Provider.serve`.
        callback, hook: Her message callback, and her on_connect and on_request hook; async or plain.
        action: A coroutine function that is called with the `World`, and runs beside the trouble.
        failing: The kinds whose rows must say that they are failing in the end.
        cooldown_s: For how long the guarantee allows requests to the same host to wait.
    """

    kinds: tuple[str, ...] = KINDS
    copies: int = 3
    fields: Callable = lambda kind: {}
    respond: Callable | None = None
    callback: Callable | None = None
    hook: Callable | None = None
    action: Callable | None = None
    failing: tuple[str, ...] = ()
    cooldown_s: float = 0.0
    seconds: float = 60.0


class World:
    """
    Attributes:
        complaints: The first violation of the guarantee for each resource.
    """

    def __init__(self, cluster, trouble):
        self.cluster, self.trouble, self.provider = cluster, trouble, Provider()
        self.nodes, self.complaints, self.troubled = [], {}, []
        self._is_troubled = False
        self._due_from, self._explained_at = {}, {}

    async def play(self, on_trouble=lambda: None):
        """Run the trouble, and return the complaints. Half-way, new customers arrive."""
        await self._start()
        await self._add_bystanders("bob", "cy")
        self.troubled = [
            self.resource(f"ann:{kind}:{number}", SAME, "ann", **self.trouble.fields(kind))
            for kind in self.trouble.kinds
            for number in range(self.trouble.copies)
        ]
        await self.as_app(self.nodes[0].add(self.troubled, timeout=60))
        await self._run(10)
        on_trouble()
        self._is_troubled, began_at = True, self.cluster.clock.now()
        self.provider.respond = self.trouble.respond or Provider.serve
        if self.trouble.respond or self.trouble.hook:
            self.provider.drop_troubled()
        async with asyncio.TaskGroup() as tasks:
            acting = tasks.create_task((self.trouble.action or _nothing)(self))
            await self._run(self.trouble.seconds / 2)
            await self._add_bystanders("dee")
            await self._run(self.trouble.seconds / 2)
            acting.cancel()
        await asyncio.sleep(ON_TIME_S)
        self._judge(began_at)
        return self.complaints

    def as_app(self, coroutine, name="a"):
        """Run *coroutine* as code of the app on the node *name*."""
        context = contextvars.copy_context()
        context.run(APP.set, name)
        return asyncio.create_task(coroutine, context=context)

    def resource(self, id, host, callback, **fields):
        """Return the resource *id*, which consists of a customer, a kind and any suffix."""
        kind = id.split(":")[1]
        url, redis = f"http://{host}:{self._port}/{id}", f"redis://{host}:{self._redis_port}"
        messages = {"decode": "json", "on_message": callback}
        own = {
            "websocket": {"url": url.replace("http", "ws", 1), **messages},
            "http_stream": {"url": url, **messages},
            "http_poll": {"url": url, "interval": EVERY_S, "decode": "json", "on_change": callback},
            "webhook": {"url": url, "topics": "news", "secret": SIGNING_KEY, "allow": ["127.0.0.1/32"]},
            "source.http": {"url": url, "poll": EVERY_S, "allow_empty": True},
            "custom": {"port": self._port},
            "redis_pubsub": {"url": redis, "channels": id, **messages},
            "redis_stream": {"url": redis, "streams": id, "start": "0", **messages},
        }[kind]
        if callback == "ann" and self.trouble.hook and kind in HOOK_KINDS:
            own["on_connect" if kind in ("websocket", "http_stream") else "on_request"] = "ann"
        return Resource(id, kind=kind, **own | fields)

    # --- setting up --------------------------------------------------------------------------------------------------

    async def _start(self):
        cluster = self.cluster
        cluster.cleanups.enter_context(mock.patch.object(socket, "getaddrinfo", _look_up))
        cluster.cleanups.enter_context(mock.patch.object(os, "fdatasync", int, create=True))  # no power is cut
        self._port = int((await cluster.serve_http(self.provider.handle)).rpartition(":")[2])
        self._redis_port = int((await cluster.serve_tcp(self.provider.handle_redis)).rpartition(":")[2])
        self.provider.add_message()
        peers = {name: f"127.0.0.1:{cluster._ports.reserve()}" for name in "abc"}
        self.nodes = await asyncio.gather(*(self.as_app(self._start_node(name, peers), name) for name in peers))
        cluster.cleanups.push_async_callback(self._stop)

    async def _start_node(self, name, peers):
        host = VirtualHost(self.cluster.clock, name)
        directory = self.cluster.cleanups.enter_context(tempfile.TemporaryDirectory())
        drm = ResourceManager(cluster="test", node=name, bind=peers[name], peers=peers, data_dir=directory, host=host)
        self._register(drm)
        await drm.start()
        return drm

    def _register(self, drm):
        drm.handler("custom", self._custom, guarded=True)
        drm.on_message("def")(self._record)
        drm.on_message("async")(self._record_async)
        drm.on_message("ann")(self._when_troubled(self.trouble.callback))
        drm.on_connect("ann")(self._when_troubled(self.trouble.hook))
        drm.on_request("ann")(self._when_troubled(self.trouble.hook))

    async def _stop(self):
        self._is_troubled, self.provider.respond = False, Provider.serve
        await asyncio.gather(*(drm.stop() for drm in self.nodes))

    def _when_troubled(self, function):
        def plain(argument):
            return function(argument) if self._is_troubled else None

        async def coroutine(argument):
            return await function(argument) if self._is_troubled and function else None

        return coroutine if function is None or inspect.iscoroutinefunction(function) else plain

    def _record(self, message):
        self.provider.arrived_at[message.resource.id].setdefault(int(message.data["n"]), self.cluster.clock.now())

    async def _record_async(self, message):
        self._record(message)

    async def _custom(self, hold):
        """Read the provider's event stream."""
        with socket.socket() as sock:
            sock.setblocking(False)
            hold.guard(sock)
            await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", hold.resource["port"]))
            reader, writer = await asyncio.open_connection(sock=sock)
            with contextlib.closing(writer):
                writer.write(f"GET /{hold.resource.id} HTTP/1.0\r\n\r\n".encode())
                if b" 200 " not in await reader.readline():
                    raise ConnectionError("rejected")
                hold.ready()
                while line := await reader.readline():
                    if line.startswith(b"data: ") and not is_troubled(hold.resource.id):
                        self.provider.arrived(hold.resource.id, json.loads(line[6:])["n"])
                raise ConnectionError("closed")

    async def _add_bystanders(self, *customers):
        """Add resources of every kind at both hosts. The callbacks are async and plain by turns."""
        resources = [
            self.resource(f"{customer}:{kind}:{host}", host, ("def", "async")[(number + (host == SAME)) % 2])
            for number, customer in enumerate(customers)
            for kind in KINDS
            for host in (SAME, OTHER)
        ]
        await self.as_app(self.nodes[1].add(resources), "b")
        self._due_from |= {resource.id: self.cluster.clock.now() + JOIN_S for resource in resources}

    # --- judging -----------------------------------------------------------------------------------------------------

    async def _run(self, seconds):
        for _ in range(round(seconds / EVERY_S)):
            self.provider.add_message()
            publishing = self.as_app(self.nodes[2].publish("news", {"n": self.provider.newest}), "c")
            await asyncio.sleep(EVERY_S)
            await publishing
            for id, due_from in self._due_from.items():
                if self.cluster.clock.now() > due_from:
                    self._check_row(id)

    def _check_row(self, id):
        row = self.nodes[0].resource(id)
        if not self._may_wait(id):
            if (row["state"], row["failing_since"]) != ("open", None):
                self.complaints.setdefault(id, f"is {row['state']}: {row['detail']!r}")
            return
        now = self.cluster.clock.now()
        if row["detail"]:
            self._explained_at[id] = now
        if now - max([self._explained_at.get(id, self._due_from[id]), *self.provider.arrived_at[id].values()]) > 10:
            self.complaints.setdefault(id, f"is {row['state']}, and doesn't say that it waits")

    def _may_wait(self, id):
        return bool(self.trouble.cooldown_s) and id.endswith(SAME) and id.split(":")[1] in HTTP_KINDS

    def _judge(self, began_at):
        provider = self.provider
        for id, due_from in self._due_from.items():
            if provider.sessions[id] > 1:
                self.complaints.setdefault(id, f"has connected {provider.sessions[id]} times")
            if self._may_wait(id):
                due_from = max(due_from, began_at + self.trouble.cooldown_s)
            due = {number: at for number, at in enumerate(provider.sent_at) if at >= due_from}
            late = [number for number, at in due.items() if self._arrived_at(id, number) > at + ON_TIME_S]
            assert due, "the trouble is too short"
            if late:
                self.complaints.setdefault(id, f"got {len(late)} of {len(due)} messages late or never")
            row = self.nodes[0].resource(id)
            if (row["state"], row["failing_since"]) != ("open", None):
                self.complaints.setdefault(id, f"is still {row['state']}: {row['detail']!r}")
        for resource in self.troubled:
            row = self.nodes[0].resource(resource.id)
            if resource.kind in self.trouble.failing and row["failing_since"] is None:
                self.complaints[resource.id] = f"is not failing, but {row['state']}: {row['detail']!r}"
        for name in ("node.fenced", "node.impaired", "bug"):
            if logged := self.cluster.logged(name):
                self.complaints[name] = logged[0]

    def _arrived_at(self, id, number):
        """Polls and sources see only the newest number, so the next one will do for them."""
        numbers = (number, number + 1) if id.split(":")[1] in ("http_poll", "source.http") else (number,)
        return min(self.provider.arrived_at[id].get(one, float("inf")) for one in numbers)


async def _nothing(world):
    pass


def _look_up(host, port, *arguments, real=socket.getaddrinfo, **options):
    """Resolve the test's names to loopback, without asking a name server."""
    if host.endswith(UNRESOLVED):
        threading.Event().wait(30)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
    assert host in (SAME, OTHER, "127.0.0.1"), host
    return real("127.0.0.1", port, *arguments, **options)
