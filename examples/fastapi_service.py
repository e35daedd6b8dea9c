"""
A web service that follows prices: one connection for each symbol, however many replicas and web workers it has.

    uvicorn --app-dir examples fastapi_service:app --workers 2
    curl -X POST localhost:8000/symbols/btc      one worker opens a connection, and keeps it
    curl localhost:8000/symbols                  the holders and the latest prices
    curl localhost:8000/drm/metrics              and /drm/livez, /drm/readyz

http://localhost:8000/docs lists all the routes. With PYDRM_ADMIN=8001 in the environment of the server, `pydrm top`
and the page at http://localhost:8001 show the cluster's state.

This is a cluster of one node. With PYDRM_NODE, PYDRM_PEERS and the other settings of docs/configuration.md, each
replica is a node of one cluster, and takes over the connections of a replica that fails. The replicas must share the
database, so on several machines, replace the SQLite file with a database server.
"""

import asyncio
import json
import logging
import os
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime

from fastapi import FastAPI, Request, WebSocket
from fastapi.responses import JSONResponse, StreamingResponse

from pydrm import (
    ClusterRefused,
    ConfigurationError,
    DrmError,
    Message,
    Permanent,
    ResourceManager,
    Unavailable,
    Websocket,
    event_id,
)

# At INFO, pydrm logs which web worker runs the node, and each failover.
logging.basicConfig(level=logging.INFO)

# By default, connect to the fake exchange at the end of this file.
EXCHANGE = os.environ.get("EXCHANGE", "ws://127.0.0.1:8000/exchange/{id}")
PRICES = os.environ.get("PRICES", "prices.db")

# The database outlives the cluster, so a new cluster must start with higher fencing tokens than the stored ones.
drm = ResourceManager.load(cluster="prices", node=os.environ.get("PYDRM_NODE", "a"))


def prices() -> sqlite3.Connection:
    """Open the price database. The callback runs in one web worker, but any worker may serve a request."""
    database = sqlite3.connect(PRICES)
    database.execute("create table if not exists prices (symbol text primary key, price integer, token integer)")
    return database


# If the database is locked or the event cannot be published, the price is retried instead of dropped.
@drm.on_message
async def on_price(message: Message) -> None:
    if "price" not in message.data or "time" not in message.data:
        raise Permanent("no price or time")  # skips this message
    symbol, price = message.resource.id, message.data["price"]
    with closing(prices()) as database, database:
        # The fencing token rejects late writes from a previous holder that was frozen.
        # With `overlap`, deduplicate by id instead; see docs/websocket.md#moving-without-a-gap.
        database.execute(
            "insert into prices values (?, ?, ?) on conflict (symbol) do update "
            "set price = excluded.price, token = excluded.token where excluded.token >= token",
            (symbol, price, message.token),
        )
    if price % 100 == 0:
        # The symbol stays out of the topic, where a dot as in "BRK.B" would start another word.
        body = {"type": "price.reached", "timestamp": datetime.now(UTC), "data": {"symbol": symbol, "price": price}}
        # A retry has the same id. It needs both parts: a price can be reached again, and two can share a time.
        id = event_id("price.reached", symbol, price, message.data["time"])
        await message.publish("price.reached", body, event_id=id)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with drm.lifespan(app):
        # Anything else that the service needs while it runs goes here.
        yield


app = FastAPI(lifespan=lifespan)
app.mount("/drm", drm.probes())


@app.exception_handler(DrmError)
async def handle_error(request: Request, error: DrmError) -> JSONResponse:
    """Map pydrm's exceptions to HTTP statuses."""
    match error:
        case ConfigurationError():
            status = 422  # correct the request
        case ClusterRefused():
            status = 404 if error.reason == "not-found" else 409
        case Unavailable():
            status = 503  # retry
        case _:
            status = 500
    return JSONResponse({"detail": str(error)}, status_code=status)


@app.post("/symbols/{symbol}")
async def follow(symbol: str) -> dict[str, str | None]:
    [assignment] = await drm.add(Websocket(symbol, url=EXCHANGE, on_message=on_price, decode="json"))
    return {"holder": assignment.holder}


@app.delete("/symbols/{symbol}")
async def unfollow(symbol: str) -> dict[str, list[str]]:
    return {"removed": await drm.remove(symbol)}


@app.put("/symbols/{symbol}/step")
async def set_step(symbol: str, step: int) -> dict[str, str]:
    """Have the exchange raise the price by *step*. The holder sends it, whichever replica is called."""
    return {"sent_by": (await drm.send(symbol, json.dumps({"step": step}))).node}


@app.get("/symbols")
async def symbols() -> list[dict[str, object]]:
    with closing(prices()) as database:
        latest = dict(database.execute("select symbol, price from prices"))
    return [{**row, "price": latest.get(row["id"])} for row in drm.resources()]


@app.get("/stream")
async def stream() -> StreamingResponse:
    """Stream the prices until the client disconnects. An open stream doesn't delay the handover at shutdown."""

    async def events() -> AsyncIterator[str]:
        while True:
            yield f"data: {json.dumps(await symbols())}\n\n"
            await asyncio.sleep(1)

    return StreamingResponse(events(), media_type="text/event-stream")


@app.websocket("/exchange/{symbol}")
async def exchange(connection: WebSocket, symbol: str) -> None:
    """A fake third party: send a price ten times a second, raising it by the step that the client sets."""
    await connection.accept()
    price, step = 100, 1

    async def listen() -> None:
        nonlocal step
        async for text in connection.iter_text():
            step = json.loads(text)["step"]

    listener = asyncio.create_task(listen())
    while not listener.done():
        await connection.send_json({"symbol": symbol, "price": price, "time": datetime.now(UTC).isoformat()})
        price += step
        await asyncio.sleep(0.1)
