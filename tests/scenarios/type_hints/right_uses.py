"""Valid uses of the public API. `mypy` must accept them, and test_declarations.py runs this file."""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import assert_type

from pydrm import (
    BlockingConnect,
    BlockingMessage,
    Client,
    Connect,
    DeliveryAttempt,
    FailureOrigin,
    Message,
    ResourceManager,
    ResourceState,
    Temporary,
    Websocket,
)
from pydrm.config import Config
from pydrm.testing import SimulatedCluster

btc = Websocket("btc", url="wss://example.com/btc", ping_interval="off", max_age="12h")
drm = ResourceManager(cluster="orders", node="a", lease_ttl="5s", quarantine=timedelta(minutes=2), close_timeout="2s")
ResourceManager(cluster="orders", node="a", data_dir=Path("var/a"), resources=btc, sources=None)
ResourceManager(cluster="orders", node="a", data_dir="var/a", resources=[{"id": "job", "kind": "job"}])
ResourceManager.load(cluster="orders", node="a", bind=None, lease_ttl="5s", sources=[{"id": "links", "kind": "links"}])
ResourceManager.from_config(Config.load(cluster="orders", node="a", even_after="1m"), close_timeout="2s")


def results(source: ResourceManager | Client) -> bool:
    row, status = source.resources()[0], source.status()
    assert_type(row["state"], ResourceState)
    assert_type(row["origin"], FailureOrigin | None)
    if row["state"] == "quarantined":
        raise Temporary(origin=row["origin"])
    return status["health"] == "no quorum" or status["nodes"][0]["state"] == "draining"


def simulation() -> SimulatedCluster:
    return SimulatedCluster(1, settings={"quarantine": "1m"})


@drm.on_attempt
def is_ours(attempt: DeliveryAttempt) -> bool:
    return attempt.origin == "app"


@drm.on_message("poll")
def blocking_callback(response: BlockingMessage) -> None:
    assert_type(response.token, int)
    response.checkpoint(response.headers["ETag"])


@drm.on_connect
async def plain(connect: Connect) -> None: ...


@drm.on_connect("generator")
async def generator(connect: Connect) -> AsyncIterator[None]:
    yield


@drm.on_message
async def on_trade(message: Message) -> None: ...


drm.validate(Websocket("btc", url="wss://example.com/btc", on_message=on_trade, on_connect=plain))
drm.validate(Websocket("btc", url="wss://example.com/btc", on_message=blocking_callback, on_connect=generator))


@drm.on_connect("manager")
@asynccontextmanager
async def manager(connect: Connect) -> AsyncIterator[None]:
    yield


@drm.on_connect("blocking")
def blocking(connect: Connect) -> None: ...


@drm.on_connect("login")
def blocking_login(connect: BlockingConnect) -> None:
    connect.open().send("auth")


@drm.source("links")
class Links:
    async def fetch_resources(self) -> list[Websocket]:
        return []


@drm.source
class Rows:
    def fetch_resources(self) -> Iterator[dict[str, str]]:
        yield {}


@drm.on_message("posts", on_error="retry", batch=1000)
async def save_posts(messages: list[Message]) -> None: ...


@drm.on_message(on_error="retry", batch=1000)
def save_rows(messages: Sequence[BlockingMessage]) -> None: ...
