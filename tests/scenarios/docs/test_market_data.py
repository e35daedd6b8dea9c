"""The subscription recipe, and docs/market-data.md, which extends it. Real nodes and sockets, in virtual time."""

import asyncio
import contextlib
import logging
from collections import Counter
from decimal import Decimal

import pytest
from aiohttp import WSMsgType, web

from pydrm import Resource
from pydrm.testing.ports import Ports
from tests.scenarios.built_in_kinds.cluster import with_cluster
from tests.scenarios.docs.pages import blocks

PRICE = "98245165300.15485863"


class Exchange:
    """
    Disconnects a client that sends more than five frames in a second, including pings and pongs.

    Attributes:
        gaps: The symbols that have lost their last connection.
        errors: For some symbols, the response to a request that names them.
    """

    def __init__(self):
        self.subscriptions = {}
        self.connections = 0
        self.violations = 0
        self.gaps = set()
        self.trades = []
        self.may_confirm = asyncio.Event()
        self.may_confirm.set()
        self.response_delay_s = 0
        self.errors = {}
        self._transports = {}

    def delist(self, *symbols):
        for symbol in symbols:
            self.errors[symbol] = {"code": "unknown_symbol", "symbol": symbol, "reason": "delisted"}

    async def drop_connections(self):
        dropped = set(self.subscriptions)
        for socket in dropped:
            self._transports[socket].abort()
        await until(lambda: dropped.isdisjoint(self.subscriptions))

    def copies(self):
        return Counter(symbol for symbols in self.subscriptions.values() for symbol in symbols)

    async def trade(self, symbol):
        id = len(self.trades)
        self.trades.append(id)
        for socket, symbols in list(self.subscriptions.items()):
            if symbol in symbols:
                with contextlib.suppress(ConnectionError):
                    await socket.send_str(f'{{"type": "trade", "id": {id}, "price": {PRICE}}}')

    async def serve(self, request):
        await asyncio.sleep(0.2)
        socket = web.WebSocketResponse(autoping=False)
        await socket.prepare(request)
        self.connections += 1
        self.subscriptions[socket] = set()
        self._transports[socket] = request.transport
        arrivals = []
        try:
            async for frame in socket:
                now = asyncio.get_running_loop().time()
                arrivals = [at for at in arrivals if at > now - 1] + [now]
                if len(arrivals) > 5:
                    self.violations += 1
                    break
                if frame.type is WSMsgType.PING:
                    await socket.pong(frame.data)
                    await socket.ping()
                elif frame.type is WSMsgType.TEXT:
                    await self._respond(socket, frame.json())
        finally:
            self.gaps |= self.subscriptions.pop(socket) - self.copies().keys()
        return socket

    async def _respond(self, socket, request):
        await asyncio.sleep(self.response_delay_s)
        for symbol in request.get("subscribe") or request["unsubscribe"]:
            if symbol in self.errors:
                await socket.send_json({"type": "error", **self.errors[symbol]})
                return
        self.subscriptions[socket].update(request.get("subscribe", []))
        self.subscriptions[socket].difference_update(request.get("unsubscribe", []))
        await self.may_confirm.wait()
        await socket.send_json({"type": "confirmed"})


class App:
    """
    Runs the recipe on each node, and with *guide* also the guide. It stands in for their database.

    Attributes:
        pages: The globals of each node's code.
    """

    def __init__(self, cluster, symbols, *, guide=False, shards=1):
        self.exchange = Exchange()
        self.symbols = set(symbols)
        self.stored = {}
        self.is_down = False
        self.pages = {}
        self._cluster = cluster
        self._url = None
        python = list(blocks("python"))
        [recipe] = [one.code for one in python if one.page == "docs/recipes.md" and "SHARDS" in one.code]
        self._code = recipe.replace("SHARDS = 4", f"SHARDS = {shards}")
        if guide:
            self._code += "".join(one.code for one in python if one.page == "docs/market-data.md")

    async def load_symbols(self):
        if self.is_down:
            raise OSError("the database is down")
        return list(self.symbols)

    async def insert_trades(self, trades):
        if self.is_down:
            raise OSError("the database is down")
        self.stored |= {trade["id"]: trade["price"] for trade in trades}

    async def start(self, name="a", *, runs_tasks=True, **settings):
        self._url = self._url or f"ws://{await self._cluster.serve_http(self.exchange.serve)}"
        page = {"load_symbols": self.load_symbols, "insert_trades": self.insert_trades}
        page["save_trade"] = lambda trade: self.insert_trades([trade])
        self.pages[name] = page

        def register(drm):
            page["drm"] = drm
            exec(self._code.replace("wss://feed.example.com", self._url), page)
            for job in ("watch_symbols", "write_trades"):
                if runs_tasks and job in page:
                    self._cluster.cleanups.callback(asyncio.create_task(page[job]()).cancel)

        return await self._cluster.start_node(register, name, **settings)

    async def start_cluster(self):
        """Start a voter that holds nothing, and three other nodes. Return the voter."""
        address = f"127.0.0.1:{self._cluster.cleanups.enter_context(Ports()).reserve()}"
        self._peers = {"voter": address}
        voter = await self.start("voter", bind=address, peers=self._peers)
        await voter.cordon("voter")
        for name in "abc":
            await self.join(name)
        return voter

    async def join(self, name):
        await self.start(name, role="worker", peers=self._peers)

    def resources(self, **changes):
        return [Resource.from_dict(one.to_dict() | changes) for one in self.pages["a"]["resources"]]

    async def subscribed(self, copies=1):
        valid = self.symbols - self.exchange.errors.keys()
        await until(lambda: self.exchange.copies() == dict.fromkeys(valid, copies))


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.05)


async def all_open(drm):
    await until(lambda: {row["state"] for row in drm.resources()} == {"open"})


def numbered(*bounds):
    return {f"S{number}" for number in range(*bounds)}


@with_cluster
async def test_symbols_change_on_fixed_connections_within_the_message_limit(cluster):
    app = App(cluster, numbered(2400), shards=4)
    drm = await app.start()
    await drm.add(app.resources(ping_interval=1.1))
    await app.subscribed()

    app.symbols = numbered(1200, 3600)
    await app.subscribed()

    assert (app.exchange.connections, app.exchange.violations) == (4, 0)


@with_cluster
async def test_resource_opens_after_the_confirmation_and_keeps_earlier_trades(cluster):
    app = App(cluster, ["BTC"])
    app.exchange.may_confirm.clear()
    drm = await app.start()
    await drm.add(app.resources())
    await app.subscribed()
    await app.exchange.trade("BTC")
    await asyncio.sleep(3)
    assert drm.resource("trades-0")["state"] == "opening"

    app.exchange.may_confirm.set()
    await all_open(drm)

    assert app.stored == {0: Decimal(PRICE)}


@with_cluster
async def test_connection_opens_while_the_list_keeps_changing(cluster):
    app = App(cluster, numbered(40))
    app.exchange.response_delay_s = 0.6
    drm = await app.start()
    await drm.add(app.resources())

    for first in range(1, 16):
        app.symbols = numbered(first, first + 40)
        await asyncio.sleep(1)

    assert (drm.resource("trades-0")["state"], app.exchange.connections) == ("open", 1)
    await app.subscribed()


@pytest.mark.parametrize("delisted", [0, 1, 25], ids=["none", "one", "more_than_fit_into_open_timeout"])
@with_cluster
async def test_dropped_connections_return_without_the_delisted_symbols(cluster, delisted):
    app = App(cluster, numbered(40), guide=True)
    drm = await app.start_cluster()
    await drm.add(app.resources())
    await all_open(drm)
    await app.subscribed(2)

    app.exchange.delist(*numbered(delisted))
    await app.exchange.drop_connections()
    await app.subscribed(2)
    await all_open(drm)
    await app.exchange.trade("S39")
    await until(lambda: app.stored)

    logged = {record.getMessage() for record in cluster.records if record.name == "symbols"}
    assert logged == {f"skipping {symbol}: delisted" for symbol in numbered(delisted)}
    assert app.exchange.violations == 0


@with_cluster
async def test_unknown_symbol_spares_the_others_of_its_request_and_is_tried_again(cluster):
    app = App(cluster, ["BTC"])
    app.exchange.delist("NEW")
    drm = await app.start()
    await drm.add(app.resources())
    await all_open(drm)

    app.symbols |= {"ETH", "NEW", "SOL"}
    await app.subscribed()
    app.exchange.errors.clear()
    await asyncio.sleep(600)
    await app.subscribed()

    assert app.exchange.connections == 1


@pytest.mark.parametrize(
    "error",
    [{"code": "forbidden", "symbol": "ETH"}, {"code": "unknown_symbol", "symbol": "eth"}],
    ids=["other_code", "other_spelling"],
)
@with_cluster
async def test_other_rejection_spares_an_open_connection_and_fails_a_new_one(cluster, error):
    app = App(cluster, ["BTC"])
    app.exchange.errors["ETH"] = error | {"reason": "not available"}
    drm = await app.start()
    await drm.add(app.resources())
    await all_open(drm)

    app.symbols.add("ETH")
    await until(lambda: any("not available" in logging.Formatter().format(record) for record in cluster.records))
    await app.exchange.trade("BTC")
    await until(lambda: app.stored)
    assert app.exchange.connections == 1

    await drm.reconnect("trades-0")
    await until(lambda: app.exchange.connections > 3 and "not available" in drm.resource("trades-0")["detail"])
    assert drm.resource("trades-0")["state"] != "open"
    assert drm.resource("trades-0")["origin"] == "third_party"


@with_cluster
async def test_rejected_unsubscribe_is_logged_and_leaves_its_symbols_until_a_reconnect(cluster):
    app = App(cluster, ["BTC", "ETH", "LUNA"])
    drm = await app.start()
    await drm.add(app.resources())
    await all_open(drm)

    app.exchange.delist("LUNA")
    app.symbols = {"BTC", "SOL"}
    await until(lambda: "SOL" in app.exchange.copies())

    assert any("delisted" in logging.Formatter().format(record) for record in cluster.records)
    assert (app.exchange.connections, app.exchange.copies()["ETH"]) == (1, 1)
    await drm.reconnect("trades-0")
    await app.subscribed()


@with_cluster
async def test_process_that_starts_during_a_database_outage_waits(cluster):
    app = App(cluster, ["BTC"], guide=True)
    app.is_down = True
    drm = await app.start(runs_tasks=False)
    main = asyncio.create_task(app.pages["a"]["main"]())
    await asyncio.sleep(5)
    assert not main.done()
    assert not drm.resources()

    app.is_down = False
    await app.subscribed(2)

    await drm.stop()
    await main


@with_cluster
async def test_connection_reopens_while_the_database_is_down(cluster):
    app = App(cluster, ["BTC"])
    drm = await app.start()
    await drm.add(app.resources())
    await all_open(drm)

    app.is_down = True
    await asyncio.sleep(2)
    await drm.reconnect("trades-0")
    await until(lambda: app.exchange.connections == 2)
    await app.subscribed()

    app.is_down = False
    app.symbols = {"ETH"}
    await app.subscribed()
    assert app.exchange.connections == 2


@with_cluster
async def test_symbols_added_during_an_overlapping_move_reach_the_new_connection(cluster):
    app = App(cluster, numbered(400))
    drm = await app.start_cluster()
    await drm.add(app.resources(overlap=True))
    await all_open(drm)
    await app.subscribed()

    stop = asyncio.create_task(app.pages[drm.resource("trades-0")["holder"]]["drm"].stop())
    for symbol in numbered(400, 410):
        await asyncio.sleep(0.1)
        app.symbols.add(symbol)
    await stop

    await app.subscribed()
    assert app.exchange.connections == 2
    assert not app.exchange.gaps & numbered(400)


@with_cluster
async def test_two_connections_cover_every_symbol_in_a_rolling_restart_even_without_overlap(cluster):
    app = App(cluster, numbered(600), guide=True)
    drm = await app.start_cluster()
    await drm.add(app.resources(overlap=False))
    await all_open(drm)
    await app.subscribed(2)

    for name in [row["holder"] for row in drm.resources()]:
        await app.pages[name]["drm"].stop()
        await app.join(name)
    await app.subscribed(2)

    assert (app.exchange.connections, app.exchange.gaps) == (4, set())


@pytest.mark.slow
@with_cluster
async def test_shards_that_share_a_process_keep_their_symbols_and_trades_when_a_node_stops(cluster):
    app = App(cluster, numbered(40), guide=True, shards=4)
    app.exchange.delist("S0")
    drm = await app.start_cluster()
    await drm.add(app.resources())
    await all_open(drm)
    await app.subscribed(2)

    await app.pages["b"]["drm"].stop()
    await app.subscribed(2)
    for symbol in numbered(1, 40):
        await app.exchange.trade(symbol)

    await until(lambda: len(app.stored) == 39)
    assert (app.exchange.gaps, app.exchange.violations) == (set(), 0)


@with_cluster
async def test_changing_a_field_of_both_connections_leaves_no_gap(cluster):
    app = App(cluster, numbered(200), guide=True)
    drm = await app.start_cluster()
    await drm.add(app.resources())
    await all_open(drm)
    await app.subscribed(2)

    await drm.add(app.resources(idle_timeout=90))
    await until(lambda: app.exchange.connections >= 4)
    await app.subscribed(2)

    assert app.exchange.gaps == set()


@with_cluster
async def test_full_buffer_is_reported_and_written_before_the_process_exits(cluster):
    app = App(cluster, ["BTC"], guide=True)
    drm = await app.start(runs_tasks=False)
    page = app.pages["a"]
    page["buffer"] = asyncio.Queue(10)
    main = asyncio.create_task(page["main"]())
    await all_open(drm)

    app.is_down = True
    for _ in range(50):
        await app.exchange.trade("BTC")
    await until(page["buffer"].full)
    await until(lambda: any("trades wait for the database" in record.getMessage() for record in cluster.records))
    app.is_down = False
    await until(lambda: len(app.stored) == 50)

    app.is_down = True
    await app.exchange.trade("BTC")
    await asyncio.sleep(1)
    await drm.stop()
    await asyncio.sleep(5)
    app.is_down = False
    await main

    assert app.stored == dict.fromkeys(app.exchange.trades, Decimal(PRICE))


@with_cluster
async def test_feed_with_replay_is_stored_in_batches_after_a_failed_write(cluster):
    batches = []
    failures = [OSError("the database is down")]

    async def replay(request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        for seq in range(int(request.query["after"]) + 1, 101):
            await socket.send_json({"seq": seq})
        await socket.receive()
        return socket

    async def save_news(items):
        if failures:
            raise failures.pop()
        batches.append([item["seq"] for item in items])

    app = App(cluster, [], guide=True)
    app.exchange.serve = replay
    drm = await app.start()
    app.pages["a"]["save_news"] = save_news

    await drm.add(app.pages["a"]["news"])
    await until(lambda: drm.get_checkpoint("news") == 100)

    assert [seq for batch in batches for seq in batch] == list(range(1, 101))
    assert len(batches) < 20
