"""What a debugger stops at a breakpoint; tests/scenarios/acceptance/test_host_app.py has a real one."""

import asyncio
import threading
from pathlib import Path

from pydrm import ResourceManager


def test_debuggers_leave_the_threads_running_that_renew_the_lease_and_end_it(tmp_path: Path):
    async def program() -> dict[str, bool]:
        async with ResourceManager(cluster="orders", node="a", data_dir=tmp_path):
            return {thread.name: getattr(thread, "pydev_do_not_trace", False) for thread in threading.enumerate()}

    left_running = asyncio.run(program())

    assert {name for name, left in left_running.items() if left} == {
        "pydrm-a",
        "pydrm-a-disk_0",
        "pydrm-a-lease-1",
        "pydrm-a-lease-2",
    }
    # Handlers and formatters of the app run there, and may have breakpoints.
    assert not left_running["pydrm-log"]
