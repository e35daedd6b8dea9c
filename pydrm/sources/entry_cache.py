"""
`EntryCache`: recognizes the entries that are unchanged since a source's previous list. Performs no I/O.

Converting entries to definitions takes most of a fetch. The cache stores one digest per valid entry, about 100 bytes,
which covers the entry, its definition, and everything else that the checks depend on. An entry is recognized only while
the cluster still has that definition, so nothing has to be invalidated. The source's options are not covered: a cache
lasts for one hold, and a new definition of the source starts a new hold.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from hashlib import blake2b
from typing import Any

from msgspec.msgpack import encode
from msgspec.structs import astuple

from pydrm.core.state.records.capabilities import Capabilities
from pydrm.core.state.records.definitions import Definition
from pydrm.sources.formats.readings import CsvRow, written_in

_SCALARS = frozenset({str, int, float, bool, type(None)})


class EntryCache:
    """
    The valid entries of the previous list, and those of the list that is being read.

    Args:
        previous: The `digests` of the previous list. Each is removed when it is found.
        validated: Returns the definition that the source holds under an id, or None if it must be validated again.
        nodes, is_built_in: As for `SourceEntries`.

    Attributes:
        digests: For each valid entry, whether it chooses where credentials are sent.
    """

    def __init__(
        self,
        previous: dict[bytes, bool],
        validated: Callable[[str], Definition | None],
        nodes: Collection[Capabilities],
        is_built_in: Callable[[str], bool],
    ) -> None:
        self.digests: dict[bytes, bool] = {}
        self._previous = previous
        self._validated = validated
        self._is_built_in = is_built_in
        hooks = sorted({hook for node in nodes for hook in node.hooks})
        self._hash = blake2b(repr(hooks).encode(), digest_size=16)

    def find(self, id: str, content: bytes, *, has_warned: bool) -> Definition | None:
        """
        Return the definition of an unchanged entry, or None if the entry must be converted.

        Args:
            content: See `content_of`.
            has_warned: Whether the list already has its warning about credentials. If not, an entry that causes one
                must be converted.
        """
        held = self._validated(id)
        if held is None:
            return None
        digest = self._digest(content, held)
        warns = self._previous.pop(digest, None)
        if warns is None or (warns and not has_warned):
            return None
        self.digests[digest] = warns
        return held

    def add(self, content: bytes, definition: Definition, *, warns: bool) -> None:
        """Record that the entry with *content* was converted to *definition*."""
        self.digests[self._digest(content, definition)] = warns

    def _digest(self, content: bytes, definition: Definition) -> bytes:
        hash = self._hash.copy()
        hash.update(encode((content, astuple(definition), self._is_built_in(definition.kind))))
        return hash.digest()


def content_of(entry: Mapping[Any, Any]) -> bytes:
    """Serialize *entry* with its exact types and source text. Return b"" if it can't be cached."""
    if isinstance(entry, CsvRow) and (entry.problems or entry.ambiguous):
        return b""
    try:
        return encode(_plain(entry))
    except Exception:  # noqa: BLE001 (a plugin's objects may raise anything; the conversion reports it)
        return b""


def _plain(value: object) -> object:
    """
    Return the container *value*, and each one inside it, paired with the source text of its items.

    Raises:
        TypeError: It contains another type. The encoder might turn that into a valid value, as it does with a date.
    """
    if isinstance(value, (dict, Mapping)) and _SCALARS.issuperset(map(type, value)):
        if type(value) is dict and _SCALARS.issuperset(map(type, value.values())):
            return value, {}
        fields = {name: item if type(item) in _SCALARS else _plain(item) for name, item in value.items()}
        return fields, written_in(value)
    if isinstance(value, (list, tuple)):
        return [item if type(item) in _SCALARS else _plain(item) for item in value], written_in(value)
    raise TypeError(type(value))
