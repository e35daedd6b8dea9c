"""
Hides the differences between versions of third-party libraries, and rejects versions that would bypass a guard.

setup.cfg bounds the versions, but an installer can be overruled, and an app may install redis without pydrm's extra.
"""

from __future__ import annotations

import dataclasses
import sys
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import unquote, urlsplit

import websockets.uri
from websockets.uri import WebSocketURI

if TYPE_CHECKING or not hasattr(websockets.uri, "parse_proxy"):
    from websockets.proxy import Proxy
    from websockets.proxy import parse_proxy as _parse_proxy
else:  # websockets 15
    from websockets.uri import Proxy
    from websockets.uri import parse_proxy as _parse_proxy

__all__ = ["Proxy", "parse_proxy", "parse_uri", "require_attributes", "require_methods"]

T = TypeVar("T", WebSocketURI, Proxy)


def require_methods(base: type, *names: str) -> None:
    """
    Check that a library's class has the undocumented methods that pydrm overrides or calls.

    If the library renames one, Python raises no error: the override is never called, and a guard may be skipped.

    Raises:
        ImportError: A method is missing.
    """
    for name in names:
        if not callable(getattr(base, name, None)):
            raise _unsupported(base, name)


def require_attributes(base: type, instance: object, *names: str) -> None:
    """Like `require_methods`, for private attributes that the constructor of *base* should have set on *instance*."""
    for name in names:
        if not hasattr(instance, name):
            raise _unsupported(base, name)


def parse_uri(url: str) -> WebSocketURI:
    """Parse a websocket URL. Raises InvalidURI and ValueError."""
    return _with_decoded_credentials(websockets.uri.parse_uri(url), url)


def parse_proxy(url: str) -> Proxy:
    """Parse a proxy URL. Raises InvalidProxy and ValueError."""
    return _with_decoded_credentials(_parse_proxy(url), url)


def _unsupported(base: type, name: str) -> ImportError:
    library = base.__module__.partition(".")[0]
    version = getattr(sys.modules[library], "__version__", "of this version")
    return ImportError(
        f"{library} {version} is not supported: it has no {base.__name__}.{name}, which pydrm needs. Install a version "
        "that pydrm's requirements allow"
    )


def _with_decoded_credentials(parsed: T, url: str) -> T:
    """Percent-decode the username and password, which `websockets` only does from 17.2 on."""
    if parsed.username is None:
        return parsed
    parts = urlsplit(url)
    username, password = (unquote(part or "", errors="strict") for part in (parts.username, parts.password))
    return dataclasses.replace(parsed, username=username, password=password)
