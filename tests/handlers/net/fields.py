"""Reads the fields of a definition, as a kind does."""

from typing import Any

from pydrm import Resource
from pydrm.sources.entries import SourceEntries
from tests.sources.entries import define, options


def read(entry: dict[str, Any], **fields: Any) -> SourceEntries:
    entries = SourceEntries("feed", options(**fields), lambda resource: define(Resource(resource.id, kind="idle")))
    entries.add(entry)
    return entries
