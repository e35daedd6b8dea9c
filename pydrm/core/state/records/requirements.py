"""
`Requirements` of a resource: its kind, the callbacks that it names, and the labels that it requires of a node.

They are stored in the free fields of a definition, as in the first release, and decoded on each use. That takes less
than a microsecond and keeps the definition's bytes unchanged.

An application may already use these field names for its own purposes, so a `requires` that is not a mapping of strings
is ignored.
"""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from pydrm.core.state.records.definitions import SOURCE_PREFIX, Definition

LABELS_MAX = 16
LABEL_CHARACTERS_MAX = 64

# Built-in kinds that are newer than the first release, so an application may have its own kind of that name. Each has
# a marker, which a node lists among its kinds if it uses the built-in one.
BUILT_IN_MARKERS = {"http_stream": "http_stream (built-in)"}

GUARD_NEEDS_UPGRADE = (
    "address_guard cannot be used until the cluster is upgraded, because older nodes ignore it; see `pydrm upgrade`"
)


class Requirements(msgspec.Struct, frozen=True, gc=False, order=True, cache_hash=True):
    """
    The requirements that a node must meet to hold a resource. Many resources share the same requirements.

    Attributes:
        callbacks, hooks: Sorted names. Hooks are the `on_connect` hooks, which have their own namespace.
        labels: (label, value), sorted.
        apart: The anti-affinity group, or "". Its members are placed on different nodes if possible; this is a
            preference, not a constraint.
        request_hook: The `on_request` hook, or "". Since protocol 3.
    """

    kind: str
    callbacks: tuple[str, ...] = ()
    hooks: tuple[str, ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    apart: str = ""
    request_hook: str = ""


class _Fields(msgspec.Struct, frozen=True, gc=False):
    """The fields common to all resources. Each subclass adds the callback fields of its kind."""

    requires: Any = None
    apart: Any = None


class _OnMessage(_Fields, frozen=True, gc=False):
    on_message: Any = None


class _Connection(_OnMessage, frozen=True, gc=False):
    on_connect: Any = None


class _OnRequest(_Fields, frozen=True, gc=False):
    on_request: Any = None


class _HttpPoll(_OnRequest, frozen=True, gc=False):
    on_change: Any = None
    on_response: Any = None


_read = msgspec.msgpack.Decoder(_Fields).decode
_READERS = {
    "websocket": msgspec.msgpack.Decoder(_Connection).decode,
    "http_stream": msgspec.msgpack.Decoder(_Connection).decode,
    "http_poll": msgspec.msgpack.Decoder(_HttpPoll).decode,
    "webhook": msgspec.msgpack.Decoder(_OnRequest).decode,
    "redis_pubsub": msgspec.msgpack.Decoder(_OnMessage).decode,
    "redis_stream": msgspec.msgpack.Decoder(_OnMessage).decode,
}

# A cache, since most resources share their requirements. Requirements with labels are not cached.
_known: dict[tuple[str, _Fields], Requirements] = {}
_KNOWN_MAX = 10_000


def requirements_of(definition: Definition) -> Requirements:
    kind = definition.kind
    try:
        fields = _READERS.get(kind, _read)(definition.fields)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return Requirements(kind)
    try:
        return _known[kind, fields]
    except KeyError:
        if len(_known) >= _KNOWN_MAX:
            _known.clear()
        needs = _known[kind, fields] = _made(kind, fields)
        return needs
    except TypeError:  # dicts and lists are unhashable
        return _made(kind, fields)


def without_hook_requirements(needs: Requirements) -> Requirements:
    """Return *needs* without the requirements that were added in `Since.HOOK_REQUIREMENTS`, as on older nodes."""
    if needs.kind == "http_stream":
        return replace(needs, callbacks=(), hooks=())
    return replace(needs, request_hook="") if needs.request_hook else needs


def has_address_guard(kind: str, fields: Mapping[str, Any]) -> bool:
    """Return whether a resource, or the `defaults` of a source, requires `Since.ADDRESS_GUARD`."""
    if kind.startswith(SOURCE_PREFIX) and isinstance(defaults := fields.get("defaults"), Mapping):
        kind, fields = defaults.get("kind", "websocket"), defaults
    value = fields.get("address_guard")
    return kind in ("websocket", "http_stream", "http_poll") and value is not None and value is not False


def labels_of(value: object) -> tuple[tuple[str, str], ...] | None:
    """Return *value* as sorted (label, value) pairs, or None if it is not a valid mapping of labels."""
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
    request_hook = getattr(fields, "on_request", None)
    return Requirements(
        kind,
        tuple(sorted({name for name in callbacks if isinstance(name, str) and name})),
        (hook,) if isinstance(hook, str) and hook else (),
        labels_of(fields.requires) or (),
        fields.apart if isinstance(fields.apart, str) else "",
        request_hook if isinstance(request_hook, str) else "",
    )
