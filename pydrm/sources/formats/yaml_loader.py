"""
Loads YAML lists, preserving the source text of numbers and booleans; `readings` explains why.

PyYAML takes the last of two equal keys. Here they are an error, because a forgotten "-" would merge two entries.
Aliases may expand to `EXPANDED_VALUES_MAX` values, or more in large files.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from math import inf, isfinite
from typing import Any

from pydrm.sources.formats.readings import WrittenDict, WrittenList
from pydrm.system.undocumented import require_attributes, require_methods

# A few lines of aliases can expand to more than fits in memory. Larger files may expand in proportion to their size.
EXPANDED_VALUES_MAX = 100_000
EXPANDED_CHARACTERS_MAX = 64 * 1024 * 1024
_CHARACTERS_PER_BYTE = 16

# Python's own limit for decimal numbers. PyYAML takes quadratic time for those in base 60, such as 1:2:3.
_DIGITS_MAX = 4300

_PREFIX = "tag:yaml.org,2002:"
_NUMBERS = {f"{_PREFIX}{name}" for name in ("int", "float", "bool")}
_PLAIN = {*_NUMBERS, *(f"{_PREFIX}{name}" for name in ("null", "str", "timestamp"))}


def load_yaml(data: bytes) -> Any:
    """
    Return the first document in *data*; each mapping is a `WrittenDict`, each sequence a `WrittenList`.

    Keys and dates are loaded as strings, because definitions only contain JSON values.

    Raises:
        ImportError: PyYAML is not installed, or not supported.
        Exception: *data* is invalid. PyYAML propagates any error from its constructors, such as IndexError.
    """
    import yaml

    try:
        return _load_plain(data)
    except _NotPlain:
        # Before 6.0.5, deep nesting overflows the C stack. An app may have such a version without pydrm's extra.
        version = tuple(map(int, re.findall(r"\d+", yaml.__version__)))
        content = yaml.load(data, Loader=_loader(in_c=version >= (6, 0, 5)))
    values, characters = _expanded_size(content, {})
    if values > max(EXPANDED_VALUES_MAX, len(data)):
        raise ValueError("its aliases expand to too many values")
    if characters > max(EXPANDED_CHARACTERS_MAX, _CHARACTERS_PER_BYTE * len(data)):
        raise ValueError("its aliases expand to too much text")
    return content


def _expanded_size(value: object, known: dict[int, tuple[float, float]]) -> tuple[float, float]:
    """Count the values and the characters in *value* with aliases expanded; infinite if it contains itself."""
    if not isinstance(value, (list, tuple, dict, set)):
        return 1, len(value) if isinstance(value, (str, bytes)) else 0
    if id(value) not in known:
        known[id(value)] = (inf, inf)
        sizes = [_expanded_size(item, known) for item in (value.values() if isinstance(value, dict) else value)]
        keys = sum(_expanded_size(key, known)[1] for key in value) if isinstance(value, dict) else 0
        known[id(value)] = (1 + sum(size[0] for size in sizes), keys + sum(size[1] for size in sizes))
    return known[id(value)]


class _NotPlain(Exception):
    """The document has an anchor, an alias, a tag, a merge key, a non-string or repeated key, or a second document."""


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
        return (self._mapping(event) if kind is self._yaml.MappingStartEvent else self._sequence()), False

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

    def _mapping(self, start: Any) -> WrittenDict:
        made = WrittenDict(start.start_mark.line + 1)
        while type(key_event := self._next()) is not self._yaml.MappingEndEvent:
            if type(key_event) is not self._yaml.ScalarEvent or key_event.value in made:
                raise _NotPlain
            self.value(key_event)
            key, event = key_event.value, self._next()
            made[key], is_reread = self.value(event)
            if is_reread:
                made.written[key] = event.value
        return made

    def _sequence(self) -> WrittenList:
        made = WrittenList()
        while type(event := self._next()) is not self._yaml.SequenceEndEvent:
            value, is_reread = self.value(event)
            if is_reread:
                made.written[len(made)] = event.value
            made.append(value)
        return made


@lru_cache(maxsize=2)
def _loader(*, in_c: bool = True) -> Any:
    import yaml

    # The loader in C takes a fraction of the time; some builds of PyYAML lack it.
    base: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader) if in_c else yaml.SafeLoader
    require_methods(base, "construct_object", "construct_yaml_int", "dispose", "flatten_mapping", "resolve")
    require_attributes(base, base, "yaml_implicit_resolvers")
    keys = {*_NUMBERS, f"{_PREFIX}null"}

    def is_reread(node: Any, value: object) -> bool:
        # Infinity and NaN are not JSON values; leave them to be rejected later.
        return isinstance(node, yaml.ScalarNode) and node.tag in _NUMBERS and not node.style and isfinite(value)  # type: ignore[arg-type]

    def mapping(loader: Any, node: Any) -> Iterator[WrittenDict]:
        made = WrittenDict(node.start_mark.line + 1)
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

    def integer(loader: Any, node: Any) -> int:
        if len(node.value) > _DIGITS_MAX:
            raise ValueError(f"the number on line {node.start_mark.line + 1} is too long; quote it")
        return int(loader.construct_yaml_int(node))

    def flatten_mapping(loader: Any, node: Any) -> None:
        # Check only before the first call for a node, which adds the merged keys. Those may be overridden.
        if not hasattr(node, "is_checked"):
            node.is_checked = True
            _reject_repeated_keys(node)
        base.flatten_mapping(loader, node)

    loader: Any = type("Loader", (base,), {"flatten_mapping": flatten_mapping})
    loader.add_constructor(f"{_PREFIX}int", integer)
    loader.add_constructor(f"{_PREFIX}map", mapping)
    loader.add_constructor(f"{_PREFIX}seq", sequence)
    loader.add_constructor(f"{_PREFIX}timestamp", text)
    return loader


def _reject_repeated_keys(mapping: Any) -> None:
    """Raise ValueError if the node *mapping* has a key twice, unless both times with the same scalar."""
    seen: dict[str, tuple[Any, Any]] = {}
    for key, value in mapping.value:
        if not isinstance(key.value, str) or key.tag == f"{_PREFIX}merge":
            continue
        first_key, first = seen.setdefault(key.value, (key, value))
        if (first.tag, first.value) != (value.tag, value.value):
            hint = '; is the "-" of a new entry missing?' if key.value == "id" else ""
            raise ValueError(
                f"line {key.start_mark.line + 1} repeats the key {key.value[:80]!r} "
                f"of line {first_key.start_mark.line + 1}{hint}"
            )
