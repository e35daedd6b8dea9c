"""
The application of test_sdks.py: the handler from docs/wrap-an-sdk.md, and the kinds of three examples.

Whatever they receive is appended to the file "received" in the directory SDK_DIRECTORY. SIGUSR1 blocks the event loop
until the file "unblock" appears there.
"""

import asyncio
import os
import signal
import time
from pathlib import Path
from typing import Any

from examples import lines, mqtt, postgres_listen
from pydrm import Hold, ResourceManager
from tests.scenarios.docs.pages import blocks


def register_documented(drm: ResourceManager, port: int, store_all: Any) -> Any:
    """Run the code of the page, with *port* in place of 443, and return its handler."""
    [block] = [one for one in blocks("python") if one.page == "docs/wrap-an-sdk.md" and "def prices" in one.code]
    names = {"drm": drm, "store_all": store_all}
    exec(block.code.replace("[443]", f"[{port}]"), names)
    return names["prices"]


def set_up(drm: ResourceManager) -> None:
    directory = Path(os.environ["SDK_DIRECTORY"])
    output = os.open(directory / "received", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    class Received:
        async def put(self, text: str) -> None:
            os.write(output, f"{text}\n".encode())

    async def store_all(prices: list[int], token: int) -> None:
        for price in prices:
            await received.put(f"price {price} under token {token}")

    def block(*_: object) -> None:
        while not (directory / "unblock").exists():
            time.sleep(0.05)

    received: Any = Received()
    for example in (lines, mqtt, postgres_listen):
        example.register(drm, received)
    prices = register_documented(drm, int(os.environ["SDK_PORT"]), store_all)
    signal.signal(signal.SIGUSR1, block)

    @drm.handler("unguarded")
    async def unguarded(hold: Hold) -> None:
        try:
            await prices(hold)
        finally:
            # As ccxt does. It is longer than a handler has once the lease has expired, which is 0.7 s of 9 s.
            await asyncio.sleep(1.0)
