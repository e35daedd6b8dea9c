"""
The application of test_wrappers.py: the five examples, pointed at the local servers.

Each node logs in with its name in the token, so the servers know whose session it is.
"""

import os
import sys
from pathlib import Path
from typing import Any

from pydrm import ResourceManager
from tests.scenarios.sdks.bots import WRAPPERS, load_wrapper

DIRECTORY = Path(os.environ["SDK_DIRECTORY"])


def set_up(drm: ResourceManager) -> None:
    node = drm.status()["node"]
    sys.addaudithook(allow_only_loopback)
    if node == "c":
        return  # it only votes, and importing the SDKs takes seconds
    # uvloop connects in C, where the hook would not see it.
    assert "uvloop" not in sys.modules
    for kind in WRAPPERS:
        url = os.environ[f"SDK_URL_{kind.upper()}"]
        load_wrapper(kind, url, lambda id: f"{id}-{node}", store).set_up(drm)


async def store(text: str) -> None:
    if (DIRECTORY / "outage").exists():
        raise ConnectionError("the database is down")
    append("stored", text)


def allow_only_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """Reject every lookup of another host and every connection to one, in case an SDK ignores the local address."""
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    else:
        return
    if host not in ("127.0.0.1", b"127.0.0.1"):
        append("rejected hosts", str(host))
        raise PermissionError(f"the tests may only connect to 127.0.0.1, not to {host!r}")


def append(name: str, line: str) -> None:
    with (DIRECTORY / name).open("a") as file:
        file.write(f"{line}\n")
