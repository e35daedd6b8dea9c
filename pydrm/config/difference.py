"""`changed_fields`: names what differs between two definitions of a resource."""

from __future__ import annotations

from pydrm.core.state.records.resource import Resource


def changed_fields(before: Resource, after: Resource) -> list[str]:
    """Return the names of the fields that *before* and *after* have with different values, or only one of them has."""
    old, new = before.to_dict(), after.to_dict()
    return sorted(name for name in {**old, **new} if name not in old or name not in new or old[name] != new[name])
