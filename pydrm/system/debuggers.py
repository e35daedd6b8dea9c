"""
Threads that a debugger must leave running, as VS Code's (debugpy) and PyCharm's do if they are asked to.

At a breakpoint in one thread they stop all others, too. The node would neither renew its lease nor cut its connections,
and what it holds would be held twice for as long as the developer looks around.
"""

from __future__ import annotations

import threading


def hide_from_debugger(thread: threading.Thread | None = None) -> None:
    """
    Have debuggers leave *thread* running, or the calling one. Breakpoints in what it runs are passed over.

    Before a thread starts, if possible: until then a breakpoint stops it.
    """
    # Both names are pydevd's, from which both debuggers are made: it neither traces nor stops such a thread.
    marks = {"pydev_do_not_trace": True, "is_pydev_daemon_thread": True}
    vars(thread or threading.current_thread()).update(marks)
