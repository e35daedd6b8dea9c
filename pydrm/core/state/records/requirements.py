"""
`Requirements` of a resource: its kind, the callbacks that it names, and the labels that it requires of a node.

They are in the free fields of a definition, as the first version kept them. So they are read from there, each time:
that takes less than a microsecond, and a definition keeps its bytes.

An app may have had fields of these names for a purpose of its own. A `requires` that is no table of texts requires
nothing.
"""

from __future__ import annotations

from typing import Any

import msgspec

from pydrm.core.state.records.definitions import Definition

LABELS_MAX = 16
LABEL_CHARACTERS_MAX = 64


class Requirements(msgspec.Struct, frozen=True, gc=False, order=True, cache_hash=True):
    """
    A node must have all of this to hold a resource. Many resources have equal needs.

    Attributes:
        callbacks, hooks: By name, sorted. Hooks are those for connections, which have names of their own.
        labels: (label, value), sorted.
        apart: Resources with the same name are to be on different nodes; "": with none. It is a wish, no need.
    """

    kind: str
    callbacks: tuple[str, ...] = ()
    hooks: tuple[str, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    apart: str = ""


class _Fields(msgspec.Struct, frozen=True, gc=False):
    """The fields that any resource may have. Each class below adds those in which its kind names callbacks."""

    requires: Any = None
    apart: Any = None


class _OnMessage(_Fields, frozen=True, gc=False):
    on_message: Any = None


class _Websocket(_OnMessage, frozen=True, gc=False):
    on_connect: Any = None


class _HttpPoll(_Fields, frozen=True, gc=False):
    on_change: Any = None
    on_response: Any = None


_read = msgspec.msgpack.Decoder(_Fields).decode
_READERS = {
    "websocket": msgspec.msgpack.Decoder(_Websocket).decode,
    "http_poll": msgspec.msgpack.Decoder(_HttpPoll).decode,
    "redis_pubsub": msgspec.msgpack.Decoder(_OnMessage).decode,
    "redis_stream": msgspec.msgpack.Decoder(_OnMessage).decode,
}

# Most resources have the needs of others. Those with labels are not here.
_known: dict[tuple[str, _Fields], Requirements] = {}
_KNOWN_MAX = 10_000


def requirements_of(definition: Definition) -> Requirements:
    kind = definition.kind
    try:
        fields = _READERS.get(kind, _read)(definition.fields)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return Requirements(kind)
    try:
        return _known[kind, fields]
    except KeyError:
        if len(_known) >= _KNOWN_MAX:
            _known.clear()
        needs = _known[kind, fields] = _made(kind, fields)
        return needs
    except TypeError:  # a table or a list has no hash
        return _made(kind, fields)


def labels_of(value: object) -> tuple[tuple[str, str], ...] | None:
    """*value* as sorted labels; None if it is no table of names with values."""
    if not isinstance(value, dict) or len(value) > LABELS_MAX:
        return None
    for name, text in value.items():
        if not isinstance(name, str) or not isinstance(text, str) or not name or not text:
            return None
        if max(len(name), len(text)) > LABEL_CHARACTERS_MAX:
            return None
    return tuple(sorted(value.items()))


def _made(kind: str, fields: _Fields) -> Requirements:
    callbacks = [getattr(fields, name, None) for name in ("on_message", "on_change", "on_response")]
    hook = getattr(fields, "on_connect", None)
    return Requirements(
        kind,
        tuple(sorted({name for name in callbacks if isinstance(name, str) and name})),
        (hook,) if isinstance(hook, str) and hook else (),
        labels_of(fields.requires) or (),
        fields.apart if isinstance(fields.apart, str) else "",
    )
