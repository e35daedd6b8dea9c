"""The id and kind of the source that owns resources added by `pydrm apply`."""

from __future__ import annotations

from pydrm.core.state.records.definitions import APPLIED, SOURCE_PREFIX
from pydrm.core.state.records.resource import Resource

__all__ = ["APPLIED", "APPLIED_KIND", "listed_in"]

APPLIED_KIND = f"{SOURCE_PREFIX}{APPLIED}"


def listed_in(source: Resource | None) -> list[str]:
    """Return the ids listed by earlier runs of `pydrm apply`, from the definition of the source `APPLIED`."""
    ids = source.get("listed") if source is not None else None
    return [id for id in ids if isinstance(id, str)] if isinstance(ids, (list, tuple)) else []
