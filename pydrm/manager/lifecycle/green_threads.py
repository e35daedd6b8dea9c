"""`refuse_green_threads`: for processes in which gevent or eventlet has replaced threads by its own."""

from __future__ import annotations

import _thread

from pydrm.errors import ConfigurationError


def refuse_green_threads() -> None:
    """
    Raise ConfigurationError if threads here are not real ones.

    A node renews its lease, and cuts its connections at the end of it, on threads that run while the app computes.
    """
    library = _thread.start_new_thread.__module__.partition(".")[0]
    if library in ("gevent", "eventlet"):
        message = (
            f"{library} has replaced the threads of this process, and a node needs real ones; "
            "run the node in a process of its own, as with `pydrm run`, and use pydrm.Client here"
        )
        raise ConfigurationError(message)
