"""Checked by `mypy`, never run. Each `type: ignore` marks a mistake that it must find; an unused one is an error."""

import pydrm.testing
from pydrm import (
    BlockingMessage,
    Client,
    Connect,
    DeliveryAttempt,
    Hold,
    HttpPoll,
    Message,
    ResourceManager,
    Response,
    Temporary,
    Websocket,
)
from pydrm.config import Config

pydrm.WebSocket("btc")  # type: ignore[attr-defined]
pydrm.testing.SimulatedCluser(1)  # type: ignore[attr-defined]
Websocket("btc", url="wss://example.com", on_mesage="trades")  # type: ignore[call-arg]
Temporary(origin="third-party")  # type: ignore[arg-type]

drm = ResourceManager(cluster="orders", data_dir=42)  # type: ignore[arg-type]
ResourceManager(cluster="orders", tls_ca=b"ca.pem")  # type: ignore[arg-type]
ResourceManager.load(lease_tll=5)  # type: ignore[call-arg]
ResourceManager.load(role="observer")  # type: ignore[arg-type]
Config.load(lease_tll=5)  # type: ignore[call-arg]


async def results(client: Client, attempt: DeliveryAttempt, btc: Websocket) -> list[object]:
    return [
        (await drm.add(btc))[0].state == "held",  # type: ignore[comparison-overlap]
        drm.resources()[0]["state"] == "opne",  # type: ignore[comparison-overlap]
        client.resources()[0]["origin"] == "provider",  # type: ignore[comparison-overlap]
        drm.status()["health"] == "ok",  # type: ignore[comparison-overlap]
        drm.status()["nodes"][0]["state"] == "up",  # type: ignore[comparison-overlap]
        attempt.origin == "receiver",  # type: ignore[comparison-overlap]
    ]


def attributes(hold: Hold, message: BlockingMessage) -> list[object]:
    return [
        hold.tokn,  # type: ignore[attr-defined]
        message.dta,  # type: ignore[attr-defined]
    ]


@drm.on_connect("message")  # type: ignore[type-var]
async def message(message: Message) -> None: ...


@drm.on_connect
async def login(connect: Connect) -> None:
    socket = await connect.open()
    socket.send("auth")  # type: ignore[unused-coroutine]


@drm.on_message
async def on_page(response: Response) -> None: ...


Websocket("btc", url="wss://example.com", on_message=login)  # type: ignore[arg-type]
Websocket("btc", url="wss://example.com", on_message=on_page)  # type: ignore[arg-type]
Websocket("btc", url="wss://example.com", on_connect=on_page)  # type: ignore[arg-type]
HttpPoll("btc", url="https://example.com", interval=5, on_change=on_page, on_request=login)  # type: ignore[arg-type]


@drm.source("misspelt")  # type: ignore[type-var]
class Misspelt:
    def fetch(self) -> list[Websocket]:
        return []


@drm.on_message(on_error="retry", batch=100)  # type: ignore[type-var]
async def takes_no_list(message: Message) -> None: ...


drm.on_message("not retried", batch=100)  # type: ignore[call-overload]
