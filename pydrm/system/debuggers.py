"""
Keeps pydrm's threads running under the debuggers of VS Code (debugpy) and PyCharm.

By default, a breakpoint suspends all threads. The node could then neither renew its lease nor close its connections, so
its resources would be held twice until execution resumes.
"""

import threading


def hide_from_debugger(thread: threading.Thread | None = None) -> None:
    """
    Tell debuggers not to suspend *thread* (default: the current thread). Breakpoints in it are ignored.

    Call this before starting the thread if possible, since a breakpoint can suspend it until then.
    """
    # Both debuggers are based on pydevd, which neither traces nor suspends threads with these attributes.
    marks = {"pydev_do_not_trace": True, "is_pydev_daemon_thread": True}
    vars(thread or threading.current_thread()).update(marks)
