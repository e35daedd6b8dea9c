"""`served`: runs the admin API of a fake manager in a thread, so that a command in the test's thread can ask it."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path

from pydrm.admin import AdminServer
from tests.admin.fake_manager import FakeManager
from tests.support.waiting import PATIENCE_S


@contextlib.contextmanager
def served(manager: FakeManager, **access: Path) -> Iterator[str]:
    """Serve *manager*; the context is the URL. *access* are arguments of `AdminServer`."""
    url: Future[str] = Future()
    loop = asyncio.new_event_loop()
    over = asyncio.Event()

    async def main() -> None:
        async with AdminServer(manager, "127.0.0.1:0", **access) as server:
            url.set_result(server.url)
            await over.wait()

    thread = threading.Thread(target=loop.run_until_complete, args=(main(),))
    thread.start()
    try:
        yield url.result(timeout=PATIENCE_S)
    finally:
        loop.call_soon_threadsafe(over.set)
        thread.join()
        loop.close()
