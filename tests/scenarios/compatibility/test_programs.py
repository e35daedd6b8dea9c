"""A program in the forms that the manual taught until 0.11.0: a class as the source, and names as strings."""

import asyncio

from aiohttp import web

from pydrm import Resource, Websocket
from tests.scenarios.built_in_kinds.cluster import with_cluster


@with_cluster
async def test_source_class_and_names_keep_working(cluster):
    received = set()

    async def greet(request):
        await (socket := web.WebSocketResponse()).prepare(request)
        await socket.send_str(request.headers["Authorization"])
        await socket.receive()
        return socket

    url = f"ws://{await cluster.serve_http(greet)}/{{id}}"

    def register(drm):
        @drm.source("accounts")
        class Accounts:
            async def fetch_resources(self):
                return [
                    Websocket("ann", url=url, on_connect="log in", on_message="trades"),
                    Resource("bob", kind="websocket", url=url, on_connect="log in", on_message="trades"),
                    {"id": "cat", "kind": "websocket", "url": url, "on_connect": "log in", "on_message": "trades"},
                ]

        @drm.on_connect("log in")
        async def add_token(connect):
            connect.headers["Authorization"] = f"token of {connect.resource.id}"

        @drm.on_message("trades", on_error="retry", batch=10)
        async def on_trades(messages):
            received.update(message.data for message in messages)

    await cluster.start_node(register, sources=[{"id": "accounts", "kind": "accounts", "allow_secrets": True}])
    await asyncio.sleep(10)

    assert received == {"token of ann", "token of bob", "token of cat"}
