"""
`signature`: signs webhooks, so that a receiver can verify the sender (Standard Webhooks 1.0, "Signature scheme").

Keys are symmetric (`whsec_`, version v1, HMAC-SHA256). With several keys each request has a signature by each of them.
So a receiver can change to a new key at any time while both are in the definition.
"""

from __future__ import annotations

import hmac
from base64 import b64decode, b64encode
from binascii import Error
from collections.abc import Iterable

_PREFIX = "whsec_"
_KEY_BYTES = range(24, 65)


def key_of(secret: str) -> bytes:
    """
    Decode the key in *secret*.

    Raises:
        ValueError: *secret* is malformed. The message does not show it.
    """
    if not secret.startswith(_PREFIX):
        raise ValueError(f"must be {_PREFIX} and a key in base64")
    try:
        key = b64decode(secret.removeprefix(_PREFIX), validate=True)
    except (Error, ValueError):
        raise ValueError(f"must be {_PREFIX} and a key in base64") from None
    if len(key) not in _KEY_BYTES:
        raise ValueError(f"must hold a key of {_KEY_BYTES[0]} to {_KEY_BYTES[-1]} bytes, not {len(key)}")
    return key


def signature(keys: Iterable[bytes], id: str, timestamp: int, body: bytes) -> str:
    """Return the header `webhook-signature`. *timestamp* is that of the header `webhook-timestamp`."""
    signed = b"%s.%d.%s" % (id.encode(), timestamp, body)
    return " ".join(f"v1,{b64encode(hmac.digest(key, signed, 'sha256')).decode()}" for key in keys)
