"""
Records an exchange's trades and news. Every replica runs this module; docs/market-data.md explains the design.

Trades cannot be replayed, so two nodes receive them, and each process buffers them. The news has a cursor, so one
connection with batches and a checkpoint is enough.

The settings come from the environment: EXCHANGE_URL, DATABASE and PYDRM_*.
"""

import asyncio
import contextlib
import json
import logging
import os
import sqlite3
from collections.abc import AsyncIterator, Iterator
from decimal import Decimal

from pydrm import Connect, Message, ResourceManager, Socket, Temporary, Websocket

from .database import Database, Trade

EXCHANGE_URL = os.environ["EXCHANGE_URL"]
BUFFER_TRADES_MAX = 500_000
BATCH_TRADES_MAX = 5000
REQUEST_PAUSE_S = 0.5  # exchanges limit a client's messages, and count pings and pongs too
UNKNOWN_SYMBOL_RETRY_S = 600

# A connection's symbols. Each maps to all the symbols of its request.
Subscribed = dict[str, list[str]]

drm = ResourceManager.load(cluster="market")
database = Database(os.environ["DATABASE"])
logger = logging.getLogger("recorder")

# These belong to the process. The buffer survives a lost lease, and the symbols survive a database outage.
buffer: asyncio.Queue[Trade] = asyncio.Queue(BUFFER_TRADES_MAX)
wanted: frozenset[str] = frozenset()
unknown: set[str] = set()  # the symbols that the exchange has recently rejected


@drm.source("feeds")
def feeds() -> Iterator[Websocket]:
    for id in ("trades-1", "trades-2"):
        yield Websocket(
            id,
            url=EXCHANGE_URL + "/trades?client={node}",
            on_connect=subscribe,
            on_message=on_trade,
            apart="trades",  # a crash closes only one of the two
            # A move opens the new connection first. So the database deduplicates by id, and must not reject lower
            # fencing tokens; see docs/websocket.md#moving-without-a-gap.
            overlap=True,
            queue=10_000,
        )
    yield Websocket(
        "news",
        url=EXCHANGE_URL + "/news?after={checkpoint}",
        on_message=store_news,
        decode="json",
        checkpoint_field="seq",
        checkpoint_start="0",
    )


@drm.on_message(batch=1000)
async def store_news(messages: list[Message]) -> None:
    await database.save_news([(message.data["seq"], message.data["headline"]) for message in messages])


@drm.on_connect
async def subscribe(connect: Connect) -> AsyncIterator[None]:
    """Subscribe before the `yield`, because the old connection closes as soon as this one is open."""
    subscribed: Subscribed = {}
    connect.state["subscribed"] = subscribed
    socket = await connect.open()
    symbols = wanted  # later changes must not keep the connection from opening
    while request := next_request(symbols, subscribed):
        await socket.send(request)
        while not await handle(await socket.receive(), subscribed):
            pass  # trades can arrive before the response
        await asyncio.sleep(REQUEST_PAUSE_S)
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(follow_changes(socket, subscribed))
        yield
        task.cancel()


async def follow_changes(socket: Socket, subscribed: Subscribed) -> None:
    while True:
        if request := next_request(wanted, subscribed):
            await socket.send(request)
        await asyncio.sleep(REQUEST_PAUSE_S)


def next_request(symbols: frozenset[str], subscribed: Subscribed) -> dict[str, list[str]] | None:
    """Return the next request, if any, and record its effect in *subscribed*."""
    if removed := sorted(set(subscribed) - symbols):
        for symbol in removed:
            del subscribed[symbol]
        return {"unsubscribe": removed}
    if added := sorted(symbols - unknown - set(subscribed)):
        subscribed.update(dict.fromkeys(added, added))
        return {"subscribe": added}
    return None


@drm.on_message
async def on_trade(message: Message) -> None:
    await handle(message.data, message.state["subscribed"])


async def handle(text: str, subscribed: Subscribed) -> bool:
    """Handle a message, and return whether it is the response to a request. Waits while the buffer is full."""
    data = json.loads(text, parse_float=Decimal)  # decode="json" would round the prices
    match data:
        case {"type": "trade"}:
            # Convert here, so that a malformed trade fails alone instead of blocking its batch.
            await buffer.put(Trade(str(data["symbol"]), int(data["id"]), Decimal(data["price"])))
        case {"code": "unknown_symbol", "symbol": symbol} if symbol in subscribed:
            logger.error("skipping %s: %s", symbol, data["reason"])
            unknown.add(symbol)
            asyncio.get_running_loop().call_later(UNKNOWN_SYMBOL_RETRY_S, unknown.discard, symbol)
            # The whole request has failed, so its other symbols need a new one.
            for other in subscribed[symbol]:
                subscribed.pop(other, None)
        case {"type": "error"}:
            raise Temporary(f"request rejected: {data['reason']}", origin="third_party")
    return data["type"] in ("confirmed", "error")


async def write_trades() -> None:
    while True:
        batch = [await buffer.get()]
        await asyncio.sleep(0.1)  # SQLite has one writer at a time, so leave room for the other replicas
        while len(batch) < BATCH_TRADES_MAX and not buffer.empty():
            batch.append(buffer.get_nowait())
        while True:
            try:
                await database.save_trades(batch)
                break
            except Exception as error:  # noqa: BLE001 (if this task ended, the buffer would fill unnoticed)
                logger.error("%d trades wait for the database: %s", len(batch) + buffer.qsize(), error)
                await asyncio.sleep(1)
        for _ in batch:
            buffer.task_done()


async def watch_symbols(loaded: asyncio.Event) -> None:
    global wanted
    while True:
        try:
            wanted = await database.symbols()
            loaded.set()
        except sqlite3.Error as error:
            logger.warning("cannot load the symbols: %s", error)
        await asyncio.sleep(1)


async def main() -> None:
    loaded = asyncio.Event()
    tasks = [asyncio.create_task(watch_symbols(loaded)), asyncio.create_task(write_trades())]
    try:
        await loaded.wait()  # otherwise this node could take over a connection, and subscribe to nothing
        await drm.run()  # until SIGTERM or Ctrl-C
    finally:
        await buffer.join()  # after the handover, so that no more trades arrive
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main())
