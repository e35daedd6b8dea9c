"""
Converts the fields of a resource to the form that the cluster stores: "10s" to 10, and 10.0 to 10 for an integer. Pure.

Every node that may hold the resource must be able to read that form, and it must stay the same from one release to the
next, because a changed definition reopens its resource. Only fields that pydrm reads itself are converted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from pydrm.core.state.records.definitions import SOURCE_PREFIX
from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.table import has_field
from pydrm.text.parsing import duration_s, has_several_units, whole


def _integer(value: Json) -> Json:
    return cast("Json", whole(value))


def _seconds(value: Json) -> Json:
    """Convert a duration with a unit to seconds."""
    if not isinstance(value, str) or value.strip()[-1:].isdigit():
        return value
    seconds = duration_s(value)
    return value if seconds is None else seconds


def _single_unit(value: Json) -> Json:
    """Convert durations such as "1m30s" to seconds, for a field whose holders read those with a single unit."""
    if isinstance(value, list):
        return list(map(_single_unit, value))
    return _seconds(value) if isinstance(value, str) and has_several_units(value) else value


_COMMON = ("give_up_after", "priority")

CONVERSIONS: dict[str, Callable[[Json], Json]] = {
    **dict.fromkeys((*_COMMON, "count", "max_bytes", "max_pages", "max_size", "queue"), _integer),
    **dict.fromkeys(("disable_after", "interval", "jitter", "max_retry", "max_wait", "poll", "timeout"), _seconds),
    **dict.fromkeys(("idle_timeout", "open_timeout", "ping_interval", "ping_timeout"), _seconds),
    **dict.fromkeys(("keep_checkpoints", "max_age", "max_fresh", "retry_schedule", "text_ping_every"), _single_unit),
}


def in_stored_form(resource: Resource) -> Resource:
    """Return *resource* with its fields converted. Invalid values are left for validation to reject."""
    kind, converted = resource.kind, {}
    for name, value in resource.fields.items():
        if name in CONVERSIONS and _is_read_by_pydrm(kind, name):
            stored = CONVERSIONS[name](value)
            if stored is not value:
                converted[name] = stored
    if not converted:
        return resource
    return Resource.as_kept(resource.id, kind, resource.weight, resource.overlap, {**resource.fields, **converted})


def _is_read_by_pydrm(kind: str, name: str) -> bool:
    # A source has no fields of the app's own.
    return name in _COMMON or has_field(kind, name) or kind.startswith(SOURCE_PREFIX)
