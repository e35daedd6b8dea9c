"""
`connect_by`: chooses the library that makes a node's websocket connections.
"""

from __future__ import annotations

from functools import partial
from typing import Literal

from pydrm.errors import ConfigurationError
from pydrm.handlers.websocket.transports import by_websockets
from pydrm.handlers.websocket.transports.connection import Connect
from pydrm.handlers.websocket.transports.redirects import connect_with_redirects

Transport = Literal["websockets", "picows"]


def connect_by(transport: Transport) -> Connect:
    """
    Return the function that connects with the package *transport*.

    Raises:
        ConfigurationError: The package is not installed.
    """
    if transport == "websockets":
        return partial(connect_with_redirects, by_websockets.connect)
    try:
        from pydrm.handlers.websocket.transports import by_picows
    except ImportError as error:
        message = f"\"picows\" requires the picows package: pip install 'pydrm[fast]' ({error})"
        raise ConfigurationError(message, field="websocket_transport") from None
    return partial(connect_with_redirects, by_picows.connect)
