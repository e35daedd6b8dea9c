"""Fetches and formats message rates for `status`, `top` and `why`. The admin page formats them the same way."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pydrm.client.client import Client
from pydrm.errors import DrmError

if TYPE_CHECKING:
    from pydrm.results import Activity, ActivityRow

_UNITS = ((86400, "d"), (3600, "h"), (60, "min"))


def activity_of(client: Client, ids: Sequence[str] = ()) -> Activity | None:
    """Return the cluster's activity, or None if the node can't report it, as in earlier releases."""
    try:
        return client.activity(ids)
    except DrmError:
        return None


def cluster_rate(activity: Activity) -> str:
    unknown = [name for name, value in activity["nodes"].items() if value is None]
    return f"{rate(activity['rate'])} messages/s" + (f" (excluding {', '.join(unknown)})" if unknown else "")


def rate(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{max(value, 0.1):.1f}" if 0 < value < 9.95 else f"{value:,.0f}"


def duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    size, unit = next((one for one in _UNITS if seconds >= one[0]), (1, "s"))
    return f"{seconds // size:.0f} {unit}"


def last_message(row: ActivityRow) -> str:
    age = row["last_message_age"]
    if age is None:
        return "unknown" if row["messages"] is None else "none yet"
    return "just now" if age < 1 else f"{duration(age)} ago"
