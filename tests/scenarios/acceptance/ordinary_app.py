"""
The app of test_ordinary_life.py, in which signals trigger common problems.

    SIGUSR1   Blocks the main thread, and so the event loop, while the file named by ORDINARY_BLOCKED exists.
              With ORDINARY_THREAD=engine it blocks the engine's thread instead.
              With ORDINARY_TURN=SECONDS the loop keeps running, but computes that long in each iteration.
    SIGUSR2   Forks a long-lived child, like a process pool worker, and prints its pid.

ORDINARY_LOOP=uvloop selects uvloop. With ORDINARY_LOG=unread, nothing reads the log output. With
ORDINARY_DEBUGGER=PORT, node b can be debugged, and SIGUSR1 takes the main thread to a breakpoint instead.
"""

import asyncio
import contextlib
import os
import re
import signal
import sys
import threading
import time
from types import FrameType

from pydrm import Hold, Message, ResourceManager

if os.environ.get("ORDINARY_LOOP") == "uvloop":
    import uvloop

    uvloop.install()

if os.environ.get("ORDINARY_LOG") == "unread":
    # As a pipe whose reader hangs, and which is full.
    unread, stderr = os.pipe()
    os.set_blocking(stderr, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(stderr, b"\n")
    os.set_blocking(stderr, True)
    os.dup2(stderr, 2)


def block(number: int, frame: FrameType | None) -> None:
    if os.environ.get("ORDINARY_THREAD") == "engine":
        engine_loop().call_soon_threadsafe(do_something_else)
    elif turn_s := os.environ.get("ORDINARY_TURN"):
        asyncio.get_running_loop().call_soon_threadsafe(compute, float(turn_s))
    else:
        do_something_else()


def compute(turn_s: float) -> None:
    until_s = time.monotonic() + turn_s
    while time.monotonic() < until_s:
        pass
    asyncio.get_running_loop().call_soon(compute, turn_s)


def do_something_else() -> None:
    while os.path.exists(os.environ["ORDINARY_BLOCKED"]):
        time.sleep(0.05)


def engine_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that runs on the thread `pydrm-NODE`, found in what that thread has on its stack."""
    (thread,) = [thread for thread in threading.enumerate() if re.fullmatch("pydrm-[abc]", thread.name)]
    assert thread.ident is not None
    frame: FrameType | None = sys._current_frames()[thread.ident]
    while frame is not None and not isinstance(frame.f_locals.get("self"), asyncio.Runner):
        frame = frame.f_back
    assert frame is not None
    loop: asyncio.AbstractEventLoop = frame.f_locals["self"].get_loop()
    return loop


def fork(number: int, frame: FrameType | None) -> None:
    if (child := os.fork()) == 0:
        while True:
            signal.pause()
    os.write(1, f"forked {child}\n".encode())


def stop_at_a_breakpoint(number: int, frame: FrameType | None) -> None:
    breakpoint()


def set_up(drm: ResourceManager) -> None:
    signal.signal(signal.SIGUSR1, block)
    signal.signal(signal.SIGUSR2, fork)
    if (port := os.environ.get("ORDINARY_DEBUGGER")) and drm.status()["node"] == "b":
        import debugpy

        debugpy.listen(("127.0.0.1", int(port)))
        signal.signal(signal.SIGUSR1, stop_at_a_breakpoint)

    async def hold_on(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    @drm.handler("guarded", guarded=True)
    async def listen(hold: Hold) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", hold.resource["port"])
        try:
            hold.guard(writer.get_extra_info("socket"))
            hold.ready()
            await reader.read()
        finally:
            writer.close()

    drm.handler("free", hold_on)

    @drm.source("free")
    class Lists:
        def fetch_resources(self) -> list[dict[str, object]]:
            return []

    @drm.on_message("inbox")
    async def inbox(message: Message) -> None:
        """Ignore the message."""
