"""
Freezes a node between two iterations of its event loop.

A SIGSTOP from outside may arrive between a lease check and the callback, which then runs late; see docs/limits.md.
After this freeze, every check is still to come, so a test can require that nothing at all runs under an old token.
"""

import asyncio
import os
import signal
import time

from pydrm.testing.processes.node import NodeProcess

__all__ = ["allow_freezing", "freeze_between_callbacks"]


def allow_freezing() -> None:
    """Call this in the app's `set_up`."""
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, signal.raise_signal, signal.SIGSTOP)


def freeze_between_callbacks(node: NodeProcess) -> float:
    """Wait until *node* is frozen, and return the time. Linux only."""
    os.kill(node.pid, signal.SIGUSR1)
    node.wait_frozen(timeout_s=60)
    return time.monotonic()
