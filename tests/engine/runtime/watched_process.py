"""
The watched process of test_exit_notices.py: `python watched_process.py HOST:PORT TIMEOUT [SETUP]`.

It makes one offer, prints its key and then the outcome, and executes each line of its standard input.
"""

import asyncio
import contextlib
import ctypes  # noqa: F401 (for the lines that it executes, like the next ones)
import os
import resource
import socket  # noqa: F401
import subprocess  # noqa: F401
import sys
import threading  # noqa: F401
import time  # noqa: F401

from pydrm.engine.runtime import exit_notices


def say(text: str) -> None:
    os.write(1, f"{text}\n".encode())


async def offer(address: str) -> None:
    ready = asyncio.Event()
    offering = asyncio.create_task(notices.offer(address, "watcher", lambda _, key: say(key.hex()), ready.set))
    offering.add_done_callback(lambda _: ready.set())
    await ready.wait()
    say(f"failed: {offering.exception()}" if offering.done() else "ready")
    offering.cancel()
    with contextlib.suppress(asyncio.CancelledError, OSError):
        await offering


if __name__ == "__main__":
    core_max = resource.getrlimit(resource.RLIMIT_CORE)[1]
    resource.setrlimit(resource.RLIMIT_CORE, (0, core_max))
    exit_notices.TOKEN_TIMEOUT_S = float(sys.argv[2])
    notices = exit_notices.KernelNotices()
    exec(sys.argv[3])
    asyncio.run(offer(sys.argv[1]))
    while line := sys.stdin.readline():
        exec(line)
        say("done")
