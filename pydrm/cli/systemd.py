"""
Reports the node's state to systemd, for units with `Type=notify` and `WatchdogSec=`. See sd_notify(3).

Does nothing when not running under systemd.
"""

import asyncio
import contextlib
import os
import socket


def notify(*states: str) -> None:
    """Send *states*, such as "READY=1", to the service manager that started this process, if there is one."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    # "@" stands for the leading null byte of an abstract socket address.
    if address.startswith(("/", "@")):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(1)
            sender.sendto("\n".join(states).encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)


async def keep_alive() -> None:
    """Ping the watchdog twice per `WatchdogSec=` until cancelled. Return immediately if it is disabled."""
    usec = os.environ.get("WATCHDOG_USEC", "")
    if usec.isdecimal() and os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid()):
        while True:
            notify("WATCHDOG=1")
            await asyncio.sleep(int(usec) / 2_000_000)
