"""The child's side of the control pipes, which carry JSON lines."""

import json
import os
import queue
import sys
import threading
from typing import Any

__all__ = ["commands", "reply"]


def commands() -> queue.Queue[dict[str, Any]]:
    """Yield incoming commands. Exit immediately if the parent is gone."""
    incoming: queue.Queue[dict[str, Any]] = queue.Queue()
    threading.Thread(target=_read, args=(incoming,), daemon=True).start()
    return incoming


def reply(value: object) -> None:
    print(json.dumps(value), flush=True)


def _read(incoming: queue.Queue[dict[str, Any]]) -> None:
    for line in sys.stdin:
        incoming.put(json.loads(line))
    os._exit(0)
