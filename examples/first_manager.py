"""
One node holds six websockets that a web server lists. When a second node joins, they are rebalanced.

    python examples/first_manager.py     in one terminal: the server, and a node that holds all six
    python examples/second_manager.py    in another one: a node that takes three of them over

Both print their resources after each change. If you stop or kill the second node, the first holds all six again. The
first node is the only voter, so this cluster cannot survive its failure; cluster.py starts one that can.
"""

import argparse
import asyncio
import contextlib

from aiohttp import WSMsgType, web

from pydrm import HttpSource, Message, ResourceManager, Unavailable

NAMES = ("one", "two", "three", "four", "five", "six")


async def list_resources(request: web.Request) -> web.Response:
    """List the resources. Each has an id and the url of its websocket."""
    url = f"ws://{request.host}/updates"
    return web.json_response({"data": [{"id": name, "url": f"{url}/{name}"} for name in NAMES]})


async def updates(request: web.Request) -> web.WebSocketResponse:
    """Send an update to a client every second."""
    connection = web.WebSocketResponse()
    await connection.prepare(request)
    number = 0
    while not connection.closed:
        number += 1
        await connection.send_json({"resource": request.match_info["name"], "number": number})
        try:
            message = await connection.receive(timeout=1)
        except TimeoutError:
            continue
        if message.type in (WSMsgType.CLOSE, WSMsgType.CLOSING, WSMsgType.CLOSED, WSMsgType.ERROR):
            break
    return connection


async def serve(port: int) -> web.AppRunner:
    app = web.Application()
    app.add_routes([web.get("/resources", list_resources), web.get("/updates/{name}", updates)])
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    return runner


async def print_held(drm: ResourceManager, node: str) -> None:
    """Print the resources that *node* holds, whenever they change."""
    before = None
    while True:
        try:
            held = [row["id"] for row in drm.resources() if row["holder"] == node and row["kind"] == "websocket"]
        except Unavailable:  # without quorum, a node holds nothing
            held = []
        if held != before:
            print(f"{node} holds {len(held)}: {' '.join(held)}", flush=True)
        before = held
        await asyncio.sleep(0.2)


async def main(port: int, web_port: int) -> None:
    server = await serve(web_port)
    address = f"127.0.0.1:{port}"
    drm = ResourceManager(cluster="six", node="first", bind=address, peers={"first": address})

    @drm.on_message
    async def on_update(message: Message) -> None: ...  # your code goes here

    async with drm:
        resources = f"http://127.0.0.1:{web_port}/resources"
        await drm.add(HttpSource("list", url=resources, defaults={"kind": "websocket", "on_message": "on_update"}))
        printing = asyncio.create_task(print_held(drm, "first"))
        await drm.run()  # until Ctrl-C
        printing.cancel()
    await server.cleanup()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Hold six websockets that a web server lists.")
    parser.add_argument("--port", type=int, default=7201, help="the port for other nodes")
    parser.add_argument("--web-port", type=int, default=9201, help="the web server's port")
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(arguments.port, arguments.web_port))
