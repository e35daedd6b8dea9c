"""
`Resource`: a resource as an app writes it.

The state machine keeps a `Definition` instead, which has the free fields as bytes: it compares them and passes them on,
and must not interpret them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import isfinite
from types import MappingProxyType
from typing import Any, Union, cast

import attrs

from pydrm.errors import InvalidResource
from pydrm.text.escaping import invisible_in

Json = Union[None, bool, int, float, str, "list[Json]", "dict[str, Json]"]

ID_BYTES_MAX = 256
KIND_BYTES_MAX = 64
FIELDS_BYTES_MAX = 64 * 1024
WEIGHT_MAX = 1_000_000


@attrs.frozen(init=False, eq=False)
class Resource:
    """
    Something that exactly one node holds. `pydrm.kinds` has a class for each built-in kind; their instances equal plain
    resources with the same fields.

    Attributes:
        id: Unique in the cluster; 1 to 256 bytes of UTF-8, any text that people see as one line.
        kind: Names the handler, such as "websocket".
        weight: How much it counts in placement; a whole number from 1 to 1,000,000.
        overlap: Whether a planned move opens at the new holder before it closes at the old one
            (then it is held twice for that moment). Off by default.
        fields: Any further fields, read-only; JSON values. Kept and handed to the handler.

    Raises:
        InvalidResource: A field has a type or a size that cannot be kept; it is named.
    """

    id: str
    kind: str
    weight: int
    overlap: bool
    fields: Mapping[str, Json]

    def __init__(self, /, id: str, *, kind: str, weight: int = 1, overlap: bool = False, **fields: Any) -> None:
        given: Any = weight
        if isinstance(given, float) and given.is_integer():
            # Spreadsheets and some languages write whole numbers so.
            weight = int(given)
        shown = id if isinstance(id, str) else repr(id)
        if isinstance(id, str) and (hidden := invisible_in(id)):
            raise InvalidResource(f"must be visible text on one line, without {hidden!r}", resource=shown, field="id")
        _check_name(id, shown, "id", ID_BYTES_MAX)
        _check_name(kind, shown, "kind", KIND_BYTES_MAX)
        if not kind.isprintable():
            raise InvalidResource("must not contain control characters", resource=shown, field="kind")
        if isinstance(weight, bool) or not isinstance(weight, int) or not 1 <= weight <= WEIGHT_MAX:
            raise InvalidResource(
                f"must be a whole number from 1 to {WEIGHT_MAX}, not {weight!r}", resource=shown, field="weight"
            )
        if not isinstance(overlap, bool):
            raise InvalidResource(f"must be true or false, not {overlap!r}", resource=shown, field="overlap")
        for name in fields:
            _json(name, shown, repr(name))
        kept = {name: _json(value, shown, name) for name, value in fields.items()}
        self.__attrs_init__(id, kind, weight, overlap, MappingProxyType(kept))

    @classmethod
    def as_kept(cls, id: str, kind: str, weight: int, overlap: bool, fields: dict[str, Json]) -> Resource:
        """Make a resource of values that were checked when it was added. It takes *fields* over, without a copy."""
        resource = cls.__new__(cls)
        resource.__attrs_init__(id, kind, weight, overlap, MappingProxyType(fields))
        return resource

    @classmethod
    def from_dict(cls, flat: object) -> Resource:
        """Read the flat form, `{"id": ..., "kind": ..., "url": ...}`, as JSON and TOML have it."""
        if not isinstance(flat, Mapping):
            raise InvalidResource(
                f"must be an object with fields, not {type(flat).__name__}", resource=repr(flat)[:40], field="id"
            )
        shown = str(flat.get("id", "?"))
        for name in flat:
            if not isinstance(name, str):
                raise InvalidResource("field names must be strings", resource=shown, field=repr(name))
        for name in ("id", "kind"):
            if name not in flat:
                raise InvalidResource("is missing", resource=shown, field=name)
        rest = {name: value for name, value in flat.items() if name != "id"}
        return cls(flat["id"], **rest)

    def to_dict(self) -> dict[str, Json]:
        """The flat form; `Resource.from_dict` reads it back equal."""
        flat: dict[str, Json] = {"id": self.id, "kind": self.kind}
        if self.weight != 1:
            flat["weight"] = self.weight
        if self.overlap:
            flat["overlap"] = True
        return flat | {name: _json(value, self.id, name) for name, value in self.fields.items()}

    def get(self, name: str, default: Json = None) -> Json:
        """A free field's value, or *default*."""
        return self.fields.get(name, default)

    def __getitem__(self, name: str) -> Json:
        return self.fields[name]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Resource):
            return NotImplemented
        return (self.id, self.kind, self.weight, self.overlap, self.fields) == (
            other.id,
            other.kind,
            other.weight,
            other.overlap,
            other.fields,
        )

    def __hash__(self) -> int:
        return hash((self.id, self.kind, self.weight, self.overlap))


def flatten(resources: Iterable[Resource | Iterable[Resource]]) -> list[Resource]:
    """Return the resources in *resources* and in the iterables among them, in order."""
    flat: list[Resource] = []
    for item in resources:
        if isinstance(item, Resource):
            flat.append(item)
        # Strings and mappings are iterable too. Kept whole, they are refused later by an error that shows them.
        elif isinstance(item, (str, Mapping)) or not isinstance(item, Iterable):
            flat.append(cast(Resource, item))
        else:
            flat.extend(item)
    return flat


def _check_name(value: object, shown: str, field: str, bytes_max: int) -> None:
    if not isinstance(value, str) or not value:
        raise InvalidResource(f"must be a string that is not empty, not {value!r}", resource=shown, field=field)
    try:
        size = len(value.encode())
    except UnicodeEncodeError:
        raise InvalidResource("is not valid Unicode", resource=shown, field=field) from None
    if size > bytes_max:
        raise InvalidResource(f"is longer than {bytes_max} bytes", resource=shown, field=field)


def _json(value: Any, shown: str, name: str, depth: int = 0) -> Json:
    """Check *value* and return a deep copy, so that the app cannot change it after the check."""
    if depth > 16:
        raise InvalidResource("is nested deeper than 17 levels", resource=shown, field=name)
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise InvalidResource("is not valid Unicode", resource=shown, field=name) from None
        return value
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int):
        if not -(2**63) <= value < 2**64:
            raise InvalidResource("is a number that does not fit into 64 bits", resource=shown, field=name)
        return value
    if isinstance(value, float):
        if not isfinite(value):
            raise InvalidResource("must be a finite number", resource=shown, field=name)
        return value
    if isinstance(value, (list, tuple)):
        return [_json(item, shown, name, depth + 1) for item in value]
    if isinstance(value, Mapping):
        for key in value:
            if not isinstance(key, str):
                raise InvalidResource(f"has a key that is not a string: {key!r}", resource=shown, field=name)
            _json(key, shown, name)
        return {key: _json(item, shown, name, depth + 1) for key, item in value.items()}
    hint = "; write it in quotes" if type(value).__name__ in ("date", "datetime", "time") else ""
    raise InvalidResource(f"must be a JSON value, not {type(value).__name__}{hint}", resource=shown, field=name)


def changed_fields(before: Resource, after: Resource) -> list[str]:
    """Return the names of the fields that *before* and *after* have with different values, or only one of them has."""
    old, new = before.to_dict(), after.to_dict()
    return sorted(name for name in {**old, **new} if name not in old or name not in new or old[name] != new[name])
