"""
A trading account at an exchange, with one connection in the whole cluster.

    python examples/exchange.py

This starts a fake exchange and three nodes. The exchange requires a signed login and a listen key that must be renewed.
It sends a snapshot of thousands of messages, responds with 429, and expires listen keys. Meanwhile the connected node
is killed. `set_up` has all the code that an app needs to handle this. The nodes log warnings about these faults.
"""

import argparse
import asyncio
import contextlib
import hmac
import itertools
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator

import aiohttp
from aiohttp import web

from pydrm import Connect, Message, Reconnect, ResourceManager, Temporary, Websocket
from pydrm.testing.ports import Ports

SECRET = b"the secret of the account"
ORDERS = 3000

# A listen key expires after this long, unless it is renewed.
KEY_S = 5.0


def signature(at: float) -> str:
    return hmac.digest(SECRET, repr(at).encode(), "sha256").hex()


# --- the app ---------------------------------------------------------------------------------------------------------


def set_up(drm: ResourceManager, exchange: str) -> Websocket:
    """Register the functions for the account at *exchange*, host:port, and return its resource."""

    async def call_api(method: str, path: str) -> str:
        timeout = aiohttp.ClientTimeout(KEY_S)
        # An exception without an origin would count as the app's.
        try:
            async with aiohttp.request(method, f"http://{exchange}{path}", timeout=timeout) as response:
                if not response.ok:
                    cause = f"the exchange responded with HTTP {response.status}"
                    raise Temporary(cause, origin="third_party", cause=cause)
                return await response.text()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise Temporary(f"cannot reach the exchange: {type(error).__name__}", origin="unknown") from error

    async def renew(key: str) -> None:
        while True:
            await asyncio.sleep(KEY_S / 10)
            await call_api("PUT", f"/keys/{key}")

    @drm.on_connect
    async def account(connect: Connect) -> AsyncIterator[None]:
        # Each connection starts with a snapshot, so it has its own orders.
        connect.state["orders"] = {}
        key = await call_api("POST", "/keys")
        connect.url = f"ws://{exchange}/streams/{key}"
        now = time.time()
        connect.subscribe = {"op": "login", "client": connect.hold.node, "time": now, "signature": signature(now)}
        async with asyncio.TaskGroup() as tasks:
            renewal = tasks.create_task(renew(key))
            yield
            renewal.cancel()

    @drm.on_message
    async def on_account(message: Message) -> None:
        orders = message.state["orders"]
        match message.data:
            case {"order": number, "state": state}:
                orders[number] = state
            case {"event": "end of snapshot"}:
                await message.reply(json.dumps({"op": "ready", "orders": len(orders), "token": message.token}))
            case {"event": "key expired"}:
                raise Reconnect("the listen key has expired", origin="third_party")

    return Websocket(
        "account",
        url=f"ws://{exchange}/",
        on_connect=account,
        on_message=on_account,
        decode="json",
        text_pongs={"Ping": "Pong"},
    )


async def run_node(name: str, peers: dict[str, str], exchange: str, directory: str) -> None:
    drm = ResourceManager(cluster="traders", node=name, peers=peers, data_dir=f"{directory}/{name}", lease_ttl=2)
    account = set_up(drm, exchange)
    async with drm:
        await drm.add(account)
        await drm.run()


# --- the exchange ----------------------------------------------------------------------------------------------------


class Exchange:
    """
    A fake third party.

    Attributes:
        ready: The client, its number of orders and its fencing token, each time a client has read its snapshot.
        violations: The clients' protocol violations.
    """

    def __init__(self) -> None:
        self.ready: asyncio.Queue[tuple[str, int, int]] = asyncio.Queue()
        self.violations: list[str] = []
        self._numbers = itertools.count(1)
        self._renewed: dict[str, float] = {}
        self._renewal = asyncio.Event()
        self._signatures: set[str] = set()
        self._account = asyncio.Lock()
        self._rate_limited_until: float | None = None

    def app(self) -> web.Application:
        app = web.Application()
        app.router.add_post("/keys", self._new_key)
        app.router.add_put("/keys/{key}", self._renew)
        app.router.add_get("/streams/{key}", self._stream)
        return app

    async def _new_key(self, request: web.Request) -> web.Response:
        key = f"key-{next(self._numbers)}"
        self._renewed[key] = time.monotonic()
        return web.Response(text=key)

    async def _renew(self, request: web.Request) -> web.Response:
        self._renewed[request.match_info["key"]] = time.monotonic()
        self._renewal.set()
        return web.Response()

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        now, key = time.monotonic(), request.match_info["key"]
        if self._rate_limited_until is None:
            self._rate_limited_until = now + 1
            return web.Response(status=429, headers={"Retry-After": "1"})
        if now < self._rate_limited_until:
            self._record_violation("a client retried too soon after 429")
        if now - self._renewed.get(key, 0) > KEY_S:
            self._record_violation("a client used an expired listen key")
        try:
            # The previous client has closed its connection, but this exchange may not have read that yet.
            await asyncio.wait_for(self._account.acquire(), timeout=5)
        except TimeoutError:
            self._record_violation("a second client connected")
            return web.Response(status=409)
        socket = web.WebSocketResponse(autoclose=False)
        try:
            await socket.prepare(request)
            await self._serve(socket)
        except ConnectionError, TypeError:
            # The client is gone. aiohttp raises TypeError if that is noticed while it reads.
            pass
        finally:
            self._account.release()
        await socket.close()
        return socket

    async def _serve(self, socket: web.WebSocketResponse) -> None:
        login = await socket.receive_json()
        if login["signature"] != signature(login["time"]) or login["signature"] in self._signatures:
            self._record_violation("a login had an invalid or reused signature")
        self._signatures.add(login["signature"])
        for number in range(ORDERS):
            await socket.send_json({"order": number, "state": "open"})
        await socket.send_json({"event": "end of snapshot"})
        ready = await socket.receive_json()
        await self.ready.put((login["client"], ready["orders"], ready["token"]))
        await socket.send_str("Ping")
        if await socket.receive_str() != "Pong":
            self._record_violation("a client did not answer a ping")
        self._renewal.clear()
        await self._renewal.wait()
        # Twice, as exchanges do, and the connection stays open.
        for _ in range(2):
            await socket.send_json({"event": "key expired"})
        await socket.receive()

    def _record_violation(self, violation: str) -> None:
        self.violations.append(violation)


async def main() -> None:
    exchange = Exchange()
    # Don't wait at shutdown for the handlers of disconnected clients.
    runner = web.AppRunner(exchange.app(), shutdown_timeout=0.1)
    await runner.setup()
    with tempfile.TemporaryDirectory() as directory, Ports() as ports:
        address = f"127.0.0.1:{ports.reserve()}"
        await web.TCPSite(runner, *address.split(":")).start()
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        nodes = {
            name: await asyncio.create_subprocess_exec(
                sys.executable, __file__, "--node", name, json.dumps(peers), address, directory
            )
            for name in peers
        }
        for number in range(1, 5):
            client, orders, token = await exchange.ready.get()
            print(f"{client} has {orders} orders under token {token}", flush=True)
            if number == 2:
                nodes[client].kill()
                print(f"{client} is killed", flush=True)
        # After SIGTERM, the holder would warn that no node can take the account over.
        for node in nodes.values():
            if node.returncode is None:
                node.kill()
        for node in nodes.values():
            await node.wait()
    await runner.cleanup()
    print(f"protocol violations: {exchange.violations or 'none'}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="An account at an exchange, held by one of three nodes.")
    parser.add_argument("--node", nargs=4, metavar=("NAME", "PEERS", "EXCHANGE", "DIRECTORY"), help="run one node")
    arguments = parser.parse_args()
    with contextlib.suppress(KeyboardInterrupt):
        if arguments.node:
            name, peers, exchange, directory = arguments.node
            asyncio.run(run_node(name, json.loads(peers), exchange, directory))
        else:
            asyncio.run(main())
