"""
`reserve_descriptors`: makes room in the kernel's table of open files before connections need it.

Linux doubles that table when it is full. In a process with threads, the call that opens a socket then waits for all
processors (`synchronize_rcu` in `expand_fdtable`, fs/file.c). That stops the app's loop for 10 ms and more, several
times while a node gets its share. The table never shrinks.
"""

from __future__ import annotations

import fcntl
import os
import resource
import sys
from contextlib import suppress

# The table takes 8 bytes for each.
DESCRIPTORS = 16_384


def reserve_descriptors() -> None:
    """Grow the table to `DESCRIPTORS`, or to the limit of the process. No descriptor stays open."""
    if sys.platform != "linux":
        return
    highest = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], DESCRIPTORS) - 1
    with suppress(OSError), open(os.devnull, "rb") as null:
        # F_DUPFD takes a free number, so no file of the app is replaced.
        os.close(fcntl.fcntl(null, fcntl.F_DUPFD_CLOEXEC, highest))
