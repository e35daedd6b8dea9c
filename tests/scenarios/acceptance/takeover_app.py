"""
An app for test_fast_takeover.py, with a custom kind that acts from a thread for as long as its hold is valid.

SIGUSR1 makes the thread close all descriptors, and SIGUSR2 makes it fork a child that acts too. Each action is a line
"TIME TOKEN" in the file that the resource names.
"""

import asyncio
import os
import signal
import threading
import time
from pathlib import Path

from pydrm import Hold, ResourceManager

_signals: list[int] = []


def set_up(drm: ResourceManager) -> None:
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lambda number, frame: _signals.append(number))

    @drm.handler("ticker")
    async def ticker(hold: Hold) -> None:
        threading.Thread(target=_act, args=[hold]).start()
        await asyncio.Event().wait()


def _act(hold: Hold) -> None:
    path = Path(hold.resource.to_dict()["path"])
    # The time is read first, so that a delay before the write cannot make the action look late.
    while (now := time.monotonic()) and hold.valid:
        with path.open("a") as file:
            file.write(f"{now} {hold.token}\n")
        match _signals.pop() if _signals else None:
            case signal.SIGUSR1:
                os.closerange(3, 20_000)
            case signal.SIGUSR2 if os.fork():
                os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(0.01)
    if threading.current_thread() is threading.main_thread():  # in the fork
        os._exit(0)
