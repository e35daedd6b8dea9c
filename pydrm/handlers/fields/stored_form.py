"""
Converts the values of fields to the form that the cluster stores: "10s" to 10, and 10.0 to 10 for an integer. Pure.

Every node that may hold the resource must be able to read that form, and it must stay the same from one release to the
next, because a changed definition reopens its resource. See `table.in_stored_form`.
"""

from collections.abc import Callable
from typing import cast

from pydrm.core.state.records.resource import Json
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
    """Convert durations such as "1m30s" to seconds, which older holders would ignore. Keep others as written."""
    if isinstance(value, list):
        return list(map(_single_unit, value))
    return _seconds(value) if isinstance(value, str) and has_several_units(value) else value


CONVERSIONS: dict[str, Callable[[Json], Json]] = {
    **dict.fromkeys(("count", "give_up_after", "max_bytes", "max_pages", "max_size", "priority", "queue"), _integer),
    "checkpoint_lookback": _integer,
    **dict.fromkeys(("disable_after", "interval", "jitter", "max_retry", "max_wait", "poll", "timeout"), _seconds),
    **dict.fromkeys(("idle_timeout", "open_timeout", "ping_interval", "ping_timeout"), _seconds),
    **dict.fromkeys(("keep_checkpoints", "max_age", "max_fresh", "retry_schedule", "text_ping_every"), _single_unit),
}
