"""
Reads server-sent events on one node of the cluster, and resumes where the previous connection ended.

    python examples/events.py                                 a single node, with a built-in demo server
    python examples/events.py --url https://... --events 0    any event stream, until Ctrl-C
"""

import argparse
import asyncio
import contextlib

from aiohttp import web

from pydrm import HttpStream, ResourceManager, StreamEvent


async def orders(request: web.Request) -> web.StreamResponse:
    """A fake third party: send the next two orders, then end the response."""
    last = int(request.headers.get("Last-Event-ID", 0))
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    for number in (last + 1, last + 2):
        await response.write(f"retry: 200\nid: {number}\nevent: order\ndata: {number * 10} EUR\n\n".encode())
    return response


async def main(url: str | None, count: int) -> None:
    drm = ResourceManager(cluster="events", node="a", data_dir=":memory:")  # a real app needs a directory
    seen = 0
    enough = asyncio.Event()

    @drm.on_message
    async def on_order(event: StreamEvent) -> None:
        nonlocal seen
        # When this returns, the event's ID becomes the checkpoint.
        print(f"{event.event} {event.id}: {event.data}", flush=True)
        seen += 1
        if seen == count:
            enough.set()

    app = web.Application()
    app.router.add_get("/", orders)
    server = web.AppRunner(app)
    await server.setup()
    try:
        await web.TCPSite(server, "127.0.0.1", 0).start()
        url = url or f"http://127.0.0.1:{server.addresses[0][1]}/"
        async with drm:
            # Set idle_timeout to two or three times the interval of the server's keepalives.
            await drm.add(HttpStream("orders", url=url, on_message=on_order, idle_timeout=60))
            await enough.wait()
    finally:
        await server.cleanup()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Print the events of a managed HTTP stream.")
    parser.add_argument("--url", help="the stream; default: a demo server")
    parser.add_argument("--events", type=int, default=6, help="number of events; 0 continues until Ctrl-C")
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(arguments.url, arguments.events))
