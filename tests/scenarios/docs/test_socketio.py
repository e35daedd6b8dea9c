"""The Socket.IO example of docs/wrap-an-sdk.md with the real library, at 500 prices per second of virtual time."""

import asyncio

import socketio

from pydrm import Resource
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks

RATE = 500
COMMIT_S = 0.01  # too slow for a commit per price


class Database:
    def __init__(self):
        self.prices, self.is_down, self.failures = [], False, 0

    async def store_all(self, prices, token):
        await asyncio.sleep(COMMIT_S)
        if self.is_down:
            self.failures += 1
            raise ConnectionRefusedError("the database is down")
        self.prices += prices

    def register(self, drm):
        [code] = [block.code for block in blocks("python") if "socketio.AsyncClient" in block.code]
        # `guard_ports` needs a standard event loop; tests/scenarios/acceptance/test_sdks.py covers it.
        exec(code.replace(", guard_ports=[443], guarded=True", ""), {"drm": drm, "store_all": self.store_all})


@with_cluster
async def test_fast_feed_outage_and_stop_lose_and_repeat_nothing(cluster):
    server = socketio.AsyncServer(async_mode="aiohttp", monitor_clients=False)
    database, sent = Database(), []

    async def send(count):
        for _ in range(count):
            sent.append(len(sent))
            await server.emit("price", sent[-1])
            if len(sent) % 10 == 0:
                await asyncio.sleep(10 / RATE)

    drm = await cluster.start_node(database.register)
    await drm.add(Resource("r", kind="prices", url=f"http://{await cluster.serve_http(server.handle_request)}"))
    await asyncio.sleep(1)

    await send(4 * RATE)
    await asyncio.sleep(30)
    assert database.prices == sent

    database.is_down = True
    await send(4 * RATE)
    database.is_down = False
    await send(RATE)
    await asyncio.sleep(30)
    assert database.failures and database.prices == sent

    await send(10)
    assert database.prices != sent  # the last list is still being collected
    await drm.stop()
    assert database.prices == sent
