"""
Loads YAML lists, preserving the source text of numbers and booleans.

In YAML 1.1, `00123` is the number 83, `12:30` is 750 and `NO` is false. An account number must keep its text, while
`weight: 10` must stay a number. So `load_yaml` returns both forms, and `Readings` chooses between them:

    Rule 1.  Ids, and fields used in a template of their entry, keep their source text.
    Rule 2.  Other fields are numbers or booleans, unless the kind rejects that; then they keep their source text.
    Rule 3.  A resource that is already held with the parsed value keeps it, because changing the definition would close
             the resource. Such values are listed in `kept`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from math import isfinite
from typing import Any

from pydrm.core.state.records.definitions import Definition
from pydrm.engine import resource_of
from pydrm.errors import InvalidResource

_PREFIX = "tag:yaml.org,2002:"
_NUMBERS = {f"{_PREFIX}{name}" for name in ("int", "float", "bool")}
_PLAIN = {*_NUMBERS, *(f"{_PREFIX}{name}" for name in ("null", "str", "timestamp"))}


class WrittenDict(dict[Any, Any]):
    """A mapping whose `written` attribute has the source text of its numbers and booleans, by key."""

    __slots__ = ("written",)

    def __init__(self) -> None:
        self.written: dict[Any, str] = {}


class WrittenList(list[Any]):
    """A sequence whose `written` attribute has the source text of its numbers and booleans, by index."""

    __slots__ = ("written",)

    def __init__(self) -> None:
        self.written: dict[int, str] = {}


def load_yaml(data: bytes) -> Any:
    """
    Return the first document in *data*; each mapping is a `WrittenDict`, each sequence a `WrittenList`.

    Keys and dates are loaded as strings, because definitions only contain JSON values.

    Raises:
        ImportError: PyYAML is not installed.
        Exception: *data* is invalid. PyYAML propagates any error from its constructors, such as IndexError.
    """
    import yaml

    try:
        return _load_plain(data)
    except _NotPlain:
        return yaml.load(data, Loader=_loader())


def written_in(value: object) -> Mapping[Any, str]:
    """Return the source text of the numbers and booleans directly in *value*; empty unless it came from YAML."""
    return value.written if isinstance(value, (WrittenDict, WrittenList)) else {}


def as_written(value: Any) -> Any:
    """Return *value* with all numbers and booleans recursively replaced by their source text."""
    written = written_in(value)
    if isinstance(value, dict):
        return {name: written.get(name) or as_written(item) for name, item in value.items()}
    if isinstance(value, list):
        return [written.get(index) or as_written(item) for index, item in enumerate(value)]
    return value


class _NotPlain(Exception):
    """The document has an anchor, an alias, a tag, a merge key, a non-string key, or a second document."""


def _load_plain(data: bytes) -> Any:
    """
    Load *data* like `_loader`, but three times as fast, by not building a node tree.

    Raises:
        _NotPlain: *data* needs the full loader.
        Exception: *data* cannot be read.
    """
    import yaml

    loader = _loader()(data)
    try:
        loader.get_event()  # the start of the stream
        if type(loader.get_event()) is yaml.StreamEndEvent:
            return None
        value, _ = _PlainReader(loader).value(loader.get_event())
        loader.get_event()  # the end of the document
        if type(loader.get_event()) is not yaml.StreamEndEvent:
            raise _NotPlain
        return value
    except RecursionError:
        raise _NotPlain from None
    finally:
        loader.dispose()


class _PlainReader:
    """Builds values from the events of *loader*, each with a flag for whether to keep its source text."""

    def __init__(self, loader: Any) -> None:
        import yaml

        self._yaml = yaml
        self._loader = loader
        self._next = loader.get_event
        self._first_characters = loader.yaml_implicit_resolvers
        self._scalars: dict[str, tuple[Any, bool]] = {}

    def value(self, event: Any) -> tuple[Any, bool]:
        kind = type(event)
        if event.anchor is not None or (kind is not self._yaml.AliasEvent and event.tag is not None):
            raise _NotPlain
        if kind is self._yaml.ScalarEvent:
            return self._scalar(event)
        return (self._mapping() if kind is self._yaml.MappingStartEvent else self._sequence()), False

    def _scalar(self, event: Any) -> tuple[Any, bool]:
        text = event.value
        if not event.implicit[0] or (text and text[0] not in self._first_characters):
            return text, False
        found = self._scalars.get(text)
        if found is None:
            node = self._yaml.ScalarNode
            tag = self._loader.resolve(node, text, event.implicit)
            if tag not in _PLAIN:
                raise _NotPlain
            value = self._loader.construct_object(node(tag, text, event.start_mark, event.end_mark))
            found = self._scalars[text] = value, tag in _NUMBERS and isfinite(value)
        return found

    def _mapping(self) -> WrittenDict:
        made = WrittenDict()
        while type(key_event := self._next()) is not self._yaml.MappingEndEvent:
            if type(key_event) is not self._yaml.ScalarEvent:
                raise _NotPlain
            self.value(key_event)
            key, event = key_event.value, self._next()
            made[key], is_reread = self.value(event)
            if is_reread:
                made.written[key] = event.value
            elif made.written:
                made.written.pop(key, None)
        return made

    def _sequence(self) -> WrittenList:
        made = WrittenList()
        while type(event := self._next()) is not self._yaml.SequenceEndEvent:
            value, is_reread = self.value(event)
            if is_reread:
                made.written[len(made)] = event.value
            made.append(value)
        return made


@lru_cache(maxsize=1)
def _loader() -> Any:
    import yaml

    # The loader in C takes a fraction of the time; some builds of PyYAML lack it.
    base: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    keys = {*_NUMBERS, f"{_PREFIX}null"}

    def is_reread(node: Any, value: object) -> bool:
        # Infinity and NaN are not JSON values; leave them to be rejected later.
        return isinstance(node, yaml.ScalarNode) and node.tag in _NUMBERS and not node.style and isfinite(value)  # type: ignore[arg-type]

    def mapping(loader: Any, node: Any) -> Iterator[WrittenDict]:
        made = WrittenDict()
        yield made
        loader.flatten_mapping(node)
        for key_node, value_node in node.value:
            is_text = isinstance(key_node, yaml.ScalarNode) and key_node.tag in keys
            key = key_node.value if is_text else loader.construct_object(key_node, deep=True)
            value = made[key] = loader.construct_object(value_node)
            made.written.pop(key, None)
            if is_reread(value_node, value):
                made.written[key] = value_node.value

    def sequence(loader: Any, node: Any) -> Iterator[WrittenList]:
        made = WrittenList()
        yield made
        made.extend(loader.construct_object(item) for item in node.value)
        made.written.update(
            (index, item.value) for index, item in enumerate(node.value) if is_reread(item, made[index])
        )

    def text(loader: Any, node: Any) -> str:
        return str(loader.construct_scalar(node))

    loader: Any = type("Loader", (base,), {})
    loader.add_constructor(f"{_PREFIX}map", mapping)
    loader.add_constructor(f"{_PREFIX}seq", sequence)
    loader.add_constructor(f"{_PREFIX}timestamp", text)
    return loader


_NAME_IN_TEMPLATE = re.compile(r"\{(?:field:)?(\w+)\}")


class Readings:
    """
    Chooses between the parsed value and the source text of YAML scalars, by the rules of this module.

    Args:
        entries: The whole list.
        held: Returns the definition that the source holds under an id, or None.

    Attributes:
        kept: A message for each value that keeps its old, parsed form. It shows both forms.
    """

    def __init__(self, entries: Sequence[Any] = (), held: Callable[[str], Definition | None] = lambda id: None) -> None:
        self.kept: list[str] = []
        self._entries = entries
        self._held = held

    def id_of(self, entry: object) -> str | None:
        """Return the id of *entry*, or None if it has no valid id."""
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
        Call *define* on *flat*, with the fields of *entry* interpreted by the rules, and return the definition.

        Raises:
            InvalidResource: A field is invalid in both forms.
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
        """Return the source text of the fields that are used in templates."""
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
        """The source text of all ids in the list."""
        return frozenset(map(_id_as_written, self._entries))


def _id_as_read(entry: object) -> str | None:
    """Return the parsed id of *entry* as a string. Many APIs use numeric ids."""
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
    """Return whether the values are equal and of the same type, so that 1, 1.0 and True differ."""
    return type(one) is type(other) and one == other
