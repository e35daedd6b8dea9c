"""
A mock exchange that keeps a record of what it has sent.

    /trades?client=NAME   Live trades, without replay. Takes {"subscribe": [...]} and {"unsubscribe": [...]}.
    /news?after=SEQ       Headlines, replayed from a cursor.

A symbol trades from its first subscription until a client unsubscribes, even while nobody is connected. So a gap
between two connections shows as missed trades.
"""

import asyncio
import contextlib
import json
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

from websockets.asyncio.server import ServerConnection, broadcast
from websockets.exceptions import ConnectionClosed

TICK_S = 0.02
SUBSCRIBE_DELAY_S = 0.2


class Subscriber(NamedTuple):
    client: str
    symbols: set[str]


class Exchange:
    """
    Attributes:
        trades: The symbol, id and price of every trade.
        news: The sequence number and text of every headline.
        delisted: A request that subscribes to one of these symbols is rejected as a whole.
    """

    def __init__(self) -> None:
        self.trades: list[tuple[str, int, str]] = []
        self.news: list[tuple[int, str]] = []
        self.subscribers: dict[ServerConnection, Subscriber] = {}
        self.delisted: set[str] = set()
        self._trading: set[str] = set()

    def delist(self, symbol: str) -> None:
        self.delisted.add(symbol)
        self._trading.discard(symbol)
        for subscriber in self.subscribers.values():
            subscriber.symbols.discard(symbol)

    async def run(self) -> None:
        """Publish a headline and a trade of each symbol on every tick."""
        while True:
            await asyncio.sleep(TICK_S)
            seq = len(self.news) + 1
            self.news.append((seq, f"headline {seq}"))
            for symbol in self._trading:
                price = f"98245165300.{seq:08}"  # more digits than a float has
                self.trades.append((symbol, seq, price))
                sockets = [socket for socket, subscriber in self.subscribers.items() if symbol in subscriber.symbols]
                broadcast(sockets, f'{{"type": "trade", "symbol": "{symbol}", "id": {seq}, "price": {price}}}')

    async def serve(self, socket: ServerConnection) -> None:
        url = urlsplit(socket.request.path)
        query = dict(parse_qsl(url.query))
        with contextlib.suppress(ConnectionClosed):
            if url.path == "/trades":
                await self._serve_trades(socket, query["client"])
            else:
                await self._serve_news(socket, int(query["after"]))

    async def _serve_trades(self, socket: ServerConnection, client: str) -> None:
        subscriber = Subscriber(client, set())
        self.subscribers[socket] = subscriber
        try:
            async for text in socket:
                await asyncio.sleep(SUBSCRIBE_DELAY_S)
                request = json.loads(text)
                if unknown := self.delisted.intersection(request.get("subscribe", [])):
                    error = {"type": "error", "code": "unknown_symbol", "symbol": min(unknown), "reason": "delisted"}
                    await socket.send(json.dumps(error))
                    continue
                for symbols in (subscriber.symbols, self._trading):
                    symbols.update(request.get("subscribe", []))
                    symbols.difference_update(request.get("unsubscribe", []))
                await socket.send(json.dumps({"type": "confirmed"}))
        finally:
            del self.subscribers[socket]

    async def _serve_news(self, socket: ServerConnection, position: int) -> None:
        while socket.close_code is None:
            for seq, headline in self.news[position:]:
                await socket.send(json.dumps({"seq": seq, "headline": headline}))
                position = seq
            await asyncio.sleep(5 * TICK_S)
