"""
A node that joins the one in first_manager.py, and takes over three of its six websockets.

    python examples/first_manager.py     in one terminal
    python examples/second_manager.py    in another one

It is a non-voting node (`role="worker"`), so it needs no address or data directory.
"""

import argparse
import asyncio
import contextlib

from first_manager import print_held

from pydrm import Message, ResourceManager


async def main(port: int) -> None:
    drm = ResourceManager(cluster="six", node="second", role="worker", peers={"first": f"127.0.0.1:{port}"})

    @drm.on_message
    async def on_update(message: Message) -> None: ...  # your code goes here

    async with drm:
        printing = asyncio.create_task(print_held(drm, "second"))
        await drm.run()  # until Ctrl-C
        printing.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Join the cluster of first_manager.py.")
    parser.add_argument("--port", type=int, default=7201, help="the first node's port")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(parser.parse_args().port))
