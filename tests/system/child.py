"""Runs a function in a forked process."""

import os
from collections.abc import Callable


def in_child(work: Callable[[], None]) -> int:
    """Run *work* in a forked child; return the child's exit code: 0, or 1 if *work* raised."""
    pid = os.fork()
    if pid == 0:
        try:
            work()
        except BaseException:  # noqa: BLE001 (a child of pytest must not go on as pytest)
            os._exit(1)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
