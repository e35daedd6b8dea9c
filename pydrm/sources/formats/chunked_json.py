"""`decode_json`: decodes JSON of any length, and lets other threads run meanwhile."""

from __future__ import annotations

from typing import Any

import msgspec

from pydrm.text.parsing import as_utf8

# The decoder keeps all other threads waiting until it returns: with so many bytes, for about a millisecond.
AT_ONCE_BYTES_MAX = 256 * 1024

_object = msgspec.json.Decoder(dict[str, msgspec.Raw])
_array = msgspec.json.Decoder(list[msgspec.Raw])


def decode_json(data: bytes) -> Any:
    """
    Return the value in *data*, as `msgspec.json.decode` does. Long ones belong in a thread.

    Raises:
        ValueError: *data* is not JSON.
        RecursionError: It is nested too deep.
    """
    return _decoded(as_utf8(data))


def _decoded(data: bytes | msgspec.Raw) -> Any:
    view = memoryview(data)
    if view.nbytes > AT_ONCE_BYTES_MAX:
        match bytes(view[:64]).lstrip()[:1]:
            case b"{":
                return {name: _inside(value) for name, value in _object.decode(data).items()}
            case b"[":
                return [_inside(value) for value in _array.decode(data)]
    return msgspec.json.decode(data)


def _inside(part: msgspec.Raw) -> Any:
    try:
        return _decoded(part)
    except msgspec.DecodeError as error:
        # The place in it is that in the part, which nobody knows.
        raise ValueError(str(error).partition(" (byte")[0]) from None
