"""
`NewerOptions`: the fields that websockets have got since the first version.

`add` has always taken fields of any name, as values for templates and callbacks. So an older program may have a field
of one of these names, and it must go on working:

- A field that a template of the definition uses is a value, and no option.
- A field that cannot be read as an option is a value too. A warning says so, where another field would be refused.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import attrs

from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.reader import InvalidField, Read, Values, callback_name, seconds, text
from pydrm.handlers.fields.template import is_in_template
from pydrm.text.parsing import duration_s

TEXT_PING_S = 20.0

MAX_AGE_S = 30 * 86_400.0

# From this similarity, by `difflib`, a name counts as a misspelt other one.
_SLIP_RATIO = 0.8


@attrs.frozen
class NewerOptions:
    """
    Attributes:
        on_connect: The name of the hook that encloses each connection; "": none.
        max_age_s: After how long another connection is opened; None: never.
        text_ping: A text that is sent every `text_ping_every_s`; "": none.
        text_pongs: Texts that only keep the connection alive, each with the answer to it, which may be "".
    """

    on_connect: str = ""
    max_age_s: float | None = None
    text_ping: str = ""
    text_ping_every_s: float = TEXT_PING_S
    # Pairs and no dictionary, because equal options are shared, and found by their hash.
    text_pongs: tuple[tuple[str, str], ...] = ()


NO_NEWER_OPTIONS = NewerOptions()


def newer_options(resource: Resource) -> NewerOptions:
    """Return the options of *resource*."""
    return NO_NEWER_OPTIONS if NEWER_FIELDS.isdisjoint(resource.fields) else NewerOptions(**_read(resource)[0])


def newer_problems(resource: Resource, known: frozenset[str]) -> Iterator[str]:
    """
    Yield a sentence for each field of *resource* that probably was to be an option, and is none.

    *known* are the names of all other options.
    """
    if not NEWER_FIELDS.isdisjoint(resource.fields):
        yield from _read(resource)[1]
    for name in resource.fields:
        if name not in known and (meant := _meant(name)) and not is_in_template(resource, name):
            yield f"the field {name!r} is only a value for templates; did you mean {meant!r}?"


def _read(resource: Resource) -> tuple[dict[str, Any], list[str]]:
    """Return the options by attribute, and a sentence for each field that cannot be one."""
    options, problems = {}, []
    for name, (attribute, read) in _READERS.items():
        if name not in resource.fields or is_in_template(resource, name):
            continue
        try:
            options[attribute] = read(resource[name], {})
        except InvalidField as error:
            problems.append(f"the field {name!r} is only a value for templates, and no option: it {error}")
    return options, problems


@lru_cache(maxsize=1024)
def _meant(name: str) -> str:
    """Return the newer field that *name* probably misspells, or ""."""
    if name in NEWER_FIELDS:
        return ""
    return next(iter(difflib.get_close_matches(name, sorted(NEWER_FIELDS), n=1, cutoff=_SLIP_RATIO)), "")


def _duration(most_s: float) -> Read[float]:
    """Accept a number of seconds, or a text such as "10s", which `add` converts in older fields."""
    read = seconds(0.0, most_s)

    def read_duration(value: Json, values: Values) -> float:
        number = duration_s(value) if isinstance(value, str) else value
        return read(value if number is None else number, values)

    return read_duration


def _pongs(value: Json, values: Values) -> tuple[tuple[str, str], ...]:
    if not isinstance(value, dict) or not all(isinstance(pong, str) for pong in value.values()):
        raise InvalidField(f"must be an object of texts and the answers to them, not {value!r}")
    return tuple((ping, str(pong)) for ping, pong in value.items())


# For each field: the attribute of `NewerOptions` that it sets, and its reader.
_READERS: dict[str, tuple[str, Read[Any]]] = {
    "on_connect": ("on_connect", callback_name()),
    "max_age": ("max_age_s", _duration(MAX_AGE_S)),
    "text_ping": ("text_ping", text()),
    "text_ping_every": ("text_ping_every_s", _duration(300.0)),
    "text_pongs": ("text_pongs", _pongs),
}

NEWER_FIELDS = frozenset(_READERS)
