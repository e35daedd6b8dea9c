"""
Tells systemd how a node is, for units with `Type=notify` and `WatchdogSec=`: see sd_notify(3).

Without systemd nothing happens.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket


def notify(*states: str) -> None:
    """Send *states*, such as "READY=1", to the service manager that started this process, if there is one."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    # The "@" stands for the zero byte with which an abstract address begins.
    if address.startswith(("/", "@")):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(1)
            sender.sendto("\n".join(states).encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)


async def keep_alive() -> None:
    """Say twice in each `WatchdogSec=` that this event loop works, until cancelled; return if nobody wants to know."""
    usec = os.environ.get("WATCHDOG_USEC", "")
    if usec.isdecimal() and os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid()):
        while True:
            notify("WATCHDOG=1")
            await asyncio.sleep(int(usec) / 2_000_000)
