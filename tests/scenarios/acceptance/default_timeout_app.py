"""The app of test_default_timeout.py: sets a default socket timeout, as some libraries do, and prints its messages."""

import socket

from pydrm import ResourceManager


def set_up(drm: ResourceManager) -> None:
    # A call that waits for this timeout outlasts the test.
    socket.setdefaulttimeout(3600)

    @drm.on_message("print")
    async def on_message(message) -> None:
        print(f"received from {message.resource.id}.", flush=True)  # noqa: T201
