"""`record_bug`: tells the simulator about a bug that pydrm has caught. The simulator doesn't read the log."""

from __future__ import annotations

import asyncio


def record_bug(error: BaseException, loop: asyncio.AbstractEventLoop | None = None) -> None:
    """Make *error* a violation if *loop*, by default the running one, is simulated. Otherwise do nothing."""
    if record := getattr(loop or asyncio._get_running_loop(), "_record_bug", None):
        record(error)
