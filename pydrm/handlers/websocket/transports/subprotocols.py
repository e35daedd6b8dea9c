"""
`offer_of`: what a handshake offers to the server, whichever library makes the connection. Pure.
"""

from __future__ import annotations

from pydrm.handlers.websocket.endpoint import Endpoint

_SUBPROTOCOL_HEADER = "sec-websocket-protocol"


def offer_of(endpoint: Endpoint) -> tuple[list[str], dict[str, str]]:
    """
    Return the subprotocols to offer, each once, and the other headers of the definition.

    A definition may name subprotocols in a header, too. The server may choose one of these as well, so they are offered
    after those of the field (RFC 6455, section 11.3.4, has several headers as one list).
    """
    offered, headers = dict.fromkeys(endpoint.options.subprotocols), {}
    for name, value in endpoint.headers.items():
        if name.lower() == _SUBPROTOCOL_HEADER:
            offered |= dict.fromkeys(filter(None, map(str.strip, value.split(","))))
        else:
            headers[name] = value
    return [*offered], headers
