"""The long poll of docs/http-poll.md, against a server that behaves like Telegram's. In virtual time."""

import asyncio
from functools import partial

from aiohttp import web

from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks, imported_by

BAD = 2


class Bot:
    """Deletes the updates before a request's offset, waits for others, and rejects a second poller."""

    def __init__(self):
        self.updates, self.requests, self.conflicts = [], 0, 0
        self._last_id = 0
        self._waiting = None

    def emit(self, count):
        for id in range(self._last_id + 1, self._last_id + count + 1):
            self.updates.append({"update_id": id} if id == BAD else {"update_id": id, "message": "hello"})
        self._last_id += count

    async def respond(self, request):
        assert request.path == "/bot12:key/getUpdates"
        self.requests += 1
        if self._waiting is not None and self._waiting.transport is not None:
            self.conflicts += 1
            return web.json_response({"ok": False}, status=409)
        self._waiting = request
        offset = int(request.query.get("offset", 0))
        self.updates = [update for update in self.updates if update["update_id"] >= offset]
        for _ in range(2 * int(request.query["timeout"])):
            if self.updates or request.transport is None:
                break
            await asyncio.sleep(0.5)
        if self._waiting is request:
            self._waiting = None
        return web.json_response({"ok": True, "result": self.updates})


class App:
    """The recipe, and the database that it leaves to its reader."""

    def __init__(self, address):
        [code] = [one.code for one in blocks("python") if one.page == "docs/http-poll.md" and "getUpdates" in one.code]
        self._code = code.replace("https://api.example.com", f"http://{address}")
        self.saved, self.is_down, self.resource = {}, False, None

    def register(self, drm):
        page = imported_by("docs/http-poll.md") | {"drm": drm}
        exec(self._code, page := page | {"load_token": self._load_token, "save_update": self._save_update})
        # The tests add it on the first node, which only accepts its own functions.
        self.resource = self.resource or page["resource"]

    async def _load_token(self, id):
        return "12:key"

    async def _save_update(self, id, update):
        if self.is_down:
            raise ConnectionRefusedError("the database is down")
        self.saved.setdefault(update["update_id"], update["message"])


async def start_pair(cluster, register):
    """Start the voter b and the non-voting node a. Return b, and an event whose `clear` partitions them."""
    is_connected = asyncio.Event()
    is_connected.set()
    ports = cluster.cleanups.enter_context(Ports())

    async def pump(reader, writer):
        try:
            while data := await reader.read(65536):
                await is_connected.wait()
                writer.write(data)
        finally:
            writer.close()

    async def carry(port, reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer), return_exceptions=True)

    async def behind_proxy(port):
        return {"bind": f"127.0.0.1:{port}", "advertise": await cluster.serve_tcp(partial(carry, port))}

    of_a, of_b = await behind_proxy(ports.reserve()), await behind_proxy(ports.reserve())
    settings = {"peers": {"b": of_b["advertise"]}, "lease_ttl": 5, "even_after": 3600}
    b = await cluster.start_node(register, "b", **of_b, **settings)
    await cluster.start_node(register, "a", role="worker", **of_a, **settings)
    return b, is_connected


@with_cluster
async def test_only_the_bad_update_is_lost_in_an_outage_a_failover_and_a_move(cluster):
    bot = Bot()
    app = App(await cluster.serve_http(bot.respond))
    drm, is_connected = await start_pair(cluster, app.register)
    await drm.cordon("b")
    await drm.add(app.resource)
    await drm.uncordon("b")

    bot.emit(3)
    await asyncio.sleep(3)
    assert (drm.resource("ann-bot")["holder"], [*app.saved]) == ("a", [1, 3])

    app.is_down, before = True, bot.requests
    bot.emit(2)
    await asyncio.sleep(20)
    assert (drm.resource("ann-bot")["origin"], bot.requests - before < 25) == ("app", True)

    app.is_down = False
    await asyncio.sleep(6)
    assert (drm.resource("ann-bot")["failing_since"], [*app.saved]) == (None, [1, 3, 4, 5])

    # The holder is cut off, so its checkpoint misses these updates, and its next request is still waiting.
    is_connected.clear()
    bot.emit(2)
    await asyncio.sleep(12)
    bot.emit(1)
    await asyncio.sleep(2)
    assert (drm.resource("ann-bot")["holder"], max(app.saved)) == ("b", 8)

    is_connected.set()
    await asyncio.sleep(8)
    await drm.move("ann-bot", "a")
    bot.emit(1)
    await asyncio.sleep(3)
    assert (drm.resource("ann-bot")["holder"], [*app.saved]) == ("a", [1, *range(3, 10)])
    assert (bot.conflicts, bot.updates) == (0, [])


@with_cluster
async def test_quiet_poll_is_opening_until_the_wait_of_the_server_ends(cluster):
    bot = Bot()
    app = App(await cluster.serve_http(bot.respond))
    drm = await cluster.start_node(app.register)
    await drm.add(app.resource)

    await asyncio.sleep(45)
    assert (drm.resource("ann-bot")["state"], bot.requests) == ("opening", 1)

    await asyncio.sleep(10)
    assert (drm.resource("ann-bot")["state"], bot.requests) == ("open", 2)
