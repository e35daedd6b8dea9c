"""
The stored form of waiting messages: each chunk is a MessagePack array of them, compressed with zlib. Pure.

Nothing is pickled, because the next holder may run another release of the app.
"""

import zlib
from collections import deque
from typing import Any

import msgspec

from pydrm.core.state.records.message_chunks import PackedMessages

# A chunk is packed or unpacked in one step, so these limit how long that blocks the event loop.
_MESSAGES_MAX = 500
_RAW_BYTES_MAX = 128 * 1024

# Only a single large message can exceed this.
CHUNK_BYTES_MAX = 400 * 1024

_DEPTH_MAX = 50
_SCALARS = (str, bytes, int, float, bool, type(None))


class WaitingMessage(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A message without its hold and its connection.

    Attributes:
        callback: The name under which its callback is registered.
        received: What a built-in kind has received and not decoded, or what a custom handler has delivered.
        has_failed: Whether a call has already failed for it.
    """

    callback: str
    received: Any
    has_failed: bool = False


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[WaitingMessage]).decode


def is_plain(data: object, depth: int = _DEPTH_MAX) -> bool:
    """Return whether *data* consists of strings, bytes and JSON values, which are unpacked with the same types."""
    if type(data) is dict:
        return depth > 0 and all(type(key) is str and is_plain(value, depth - 1) for key, value in data.items())
    if type(data) is list:
        return depth > 0 and all(is_plain(item, depth - 1) for item in data)
    return type(data) in _SCALARS


def pack_oldest(messages: deque[WaitingMessage]) -> PackedMessages | None:
    """Remove the oldest *messages*, and return them as one chunk. None means that it removed one that cannot go."""
    encoded: list[msgspec.Raw] = []
    size = 0
    while messages and len(encoded) < _MESSAGES_MAX:
        one = _encoded(messages[0])
        if encoded and (one is None or size + len(one) > _RAW_BYTES_MAX):
            break
        messages.popleft()
        if one is None:
            return None
        encoded.append(one)
        size += len(one)
    data = zlib.compress(_encode(encoded), level=1)
    return PackedMessages(len(encoded), data) if len(data) <= CHUNK_BYTES_MAX else None


def unpack(chunk: PackedMessages) -> list[WaitingMessage]:
    """Return the messages of *chunk*, oldest first."""
    return _decode(zlib.decompress(chunk.data))


def _encoded(message: WaitingMessage) -> msgspec.Raw | None:
    try:
        return msgspec.Raw(_encode(message))
    except ValueError, OverflowError:  # a lone surrogate, or an integer of more than 64 bits
        return None
