"""Hides the differences between versions of `websockets`."""

from __future__ import annotations

import dataclasses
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

__all__ = ["Proxy", "parse_proxy", "parse_uri"]

T = TypeVar("T", WebSocketURI, Proxy)


def parse_uri(url: str) -> WebSocketURI:
    """Parse a websocket URL. Raises InvalidURI and ValueError."""
    return _with_decoded_credentials(websockets.uri.parse_uri(url), url)


def parse_proxy(url: str) -> Proxy:
    """Parse a proxy URL. Raises InvalidProxy and ValueError."""
    return _with_decoded_credentials(_parse_proxy(url), url)


def _with_decoded_credentials(parsed: T, url: str) -> T:
    """Percent-decode the username and password, which `websockets` only does from 17.2 on."""
    if parsed.username is None:
        return parsed
    parts = urlsplit(url)
    username, password = (unquote(part or "", errors="strict") for part in (parts.username, parts.password))
    return dataclasses.replace(parsed, username=username, password=password)
