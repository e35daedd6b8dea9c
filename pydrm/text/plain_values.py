"""
Converts enum members, and other subclasses of `str`, `int` and `float`, to their values.

Serialization does that too, so an app's values must be converted wherever they are used without it. A member of a
`(str, Enum)` passes for a string, but `str` and f-strings turn it into its name, such as "Region.EU".
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any

_PLAIN = frozenset({str, int, float, bool, type(None)})


def is_plain(value: object) -> bool:
    """Return whether the JSON value *value* has no subclasses of scalars, at any depth."""
    if isinstance(value, dict):
        return _PLAIN.issuperset(map(type, value)) and are_plain(value.values())
    return are_plain(value) if isinstance(value, list) else type(value) in _PLAIN


def are_plain(values: Iterable[object]) -> bool:
    """Return whether each of *values* `is_plain`."""
    for value in values:  # noqa: SIM110 (a loop takes half the time of `all`, for each resource that is added)
        if type(value) not in _PLAIN and not is_plain(value):
            return False
    return True


def plain(value: Any) -> Any:
    """Return *value* with base types, also within dicts and lists. Other objects are left as they are."""
    if type(value) in _PLAIN:
        return value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, dict):
        return {plain(key): plain(item) for key, item in value.items()}
    return list(map(plain, value)) if isinstance(value, list) else value


def text_of(value: Any) -> str:
    """Like `str`, but return the value of an enum's member, unless its class defines a text of its own."""
    to_text: object = type(value).__str__
    return str(value.value if to_text is Enum.__str__ else value)
