"""
Plays both third parties of the README: a shop at which each account gets an order per second, and a customer's server.

    python examples/shop.py --port 9000

    ws://HOST/orders/ACCOUNT?since=TIME    sends the orders from that time on, and then new ones
    http://HOST/hooks/NAME                 prints each event that is posted to it
"""

import argparse
import asyncio
import itertools
import time

from aiohttp import web


async def orders(request: web.Request) -> web.WebSocketResponse:
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    since = int(request.query.get("since") or time.time())
    sending = asyncio.create_task(send_orders(socket, request.match_info["account"], since))
    try:
        # Reading answers the client's pings, and notices its close.
        async for _ in socket:
            pass
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)
    return socket


async def send_orders(socket: web.WebSocketResponse, account: str, since: int) -> None:
    for second in itertools.count(since):
        await asyncio.sleep(second - time.time())
        await socket.send_json({"id": f"{account}-{second % 100_000}", "time": second})


async def receive_event(request: web.Request) -> web.Response:
    print(request.path, "received", await request.text(), flush=True)
    return web.Response()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Send orders over websockets, and print the events of webhooks.")
    parser.add_argument("--port", type=int, default=9000, help="the port on 127.0.0.1")
    app = web.Application()
    app.add_routes([web.get("/orders/{account}", orders), web.post("/hooks/{name}", receive_event)])
    web.run_app(app, host="127.0.0.1", port=parser.parse_args().port, shutdown_timeout=0.1)
