"""
`Readings`: chooses between the two readings of a value in a YAML list, the number or switch and the text. Pure.

    Rule 1.  An id is text, and so is a field that stands in a template of its entry: both are taken as written.
    Rule 2.  Any other field is a number or a switch, unless its kind refuses that: then it is taken as written.
    Rule 3.  What is held under the number or the switch stays so, because another definition would close it. It is
             listed in `kept`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

from pydrm.core.state.records.definitions import Definition
from pydrm.engine import resource_of
from pydrm.errors import InvalidResource
from pydrm.sources.formats.yaml_loader import WrittenDict, as_written, written_in

_NAME_IN_TEMPLATE = re.compile(r"\{(?:field:)?(\w+)\}")


class Readings:
    """
    Args:
        entries: The whole list.
        held: Returns the definition that the source holds under an id, or None.

    Attributes:
        kept: A text for each value that is held under its old reading; it names both.
    """

    def __init__(self, entries: Sequence[Any] = (), held: Callable[[str], Definition | None] = lambda id: None) -> None:
        self.kept: list[str] = []
        self._entries = entries
        self._held = held

    def id_of(self, entry: object) -> str | None:
        """Return the id of *entry*; None if it has none that could be one."""
        read, written = _id_as_read(entry), _id_as_written(entry)
        if read is None or written is None or read == written:
            return written or read
        if self._held(written) is None and self._held(read) is not None and read not in self._ids:
            self.kept.append(f"{written} is held as {read!r}")
            return read
        return written

    def accepted(
        self, id: str, flat: dict[str, Any], entry: Mapping[Any, Any], define: Callable[[dict[str, Any]], Definition]
    ) -> Definition:
        """
        Return the definition that *define* makes of *flat*, with the fields of *entry* read by the rules.

        Raises:
            InvalidResource: A field cannot be used in either reading.
        """
        if not isinstance(entry, WrittenDict):
            return define(flat)
        flat = flat | self._texts(id, flat, entry)
        refused: dict[str, InvalidResource] = {}
        while True:
            try:
                return define(flat)
            except InvalidResource as error:
                name = error.field
                if name in refused or name not in entry or name == "id":
                    raise refused.get(name, error) from None
                refused[name] = error
                flat = {**flat, name: written_in(entry).get(name) or as_written(entry[name])}

    def _texts(self, id: str, flat: Mapping[str, Any], entry: Mapping[Any, Any]) -> dict[str, str]:
        """Return the fields that stand in templates, as they are written."""
        texts: dict[str, str] = {}
        written = written_in(entry)
        if not written:
            return texts
        for name in {name for template in _strings(flat) for name in _NAME_IN_TEMPLATE.findall(template)}:
            text = written.get(name)
            if text is None or name == "id" or text == _in_template(entry[name]):
                continue
            held = self._held(id)
            if held is not None and _is_same(resource_of(held).get(name), entry[name]):
                self.kept.append(f"{name} {text} of {id!r} is held as {_in_template(entry[name])}")
            else:
                texts[name] = text
        return texts

    @cached_property
    def _ids(self) -> frozenset[str | None]:
        """The ids in the list, as they are written."""
        return frozenset(map(_id_as_written, self._entries))


def _id_as_read(entry: object) -> str | None:
    """Return the id in *entry*. Many APIs number what they have; here every id is a string."""
    id = entry.get("id") if isinstance(entry, Mapping) else None
    if isinstance(id, int) and not isinstance(id, bool):
        return str(id)
    return id if isinstance(id, str) and id else None


def _id_as_written(entry: object) -> str | None:
    return written_in(entry).get("id") or _id_as_read(entry)


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, (Mapping, list)):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _strings(item)


def _in_template(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _is_same(one: object, other: object) -> bool:
    """Whether both are equal and of one type. To Python alone, 1, 1.0 and True are equal."""
    return type(one) is type(other) and one == other
