"""Reads a source's options and entries."""

from typing import Any

from pydrm import InvalidResource, Resource
from pydrm.core.state.records.definitions import Definition
from pydrm.engine import definition_of
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources.entries import SourceEntries
from pydrm.sources.options import SourceOptions


def options(**fields: Any) -> SourceOptions:
    resource = Resource("feed", kind="source.http", **fields)
    return SourceOptions.read(FieldReader(resource), poll_s=60.0)


def define(resource: Resource) -> Definition:
    if resource.kind != "idle":
        raise InvalidResource("no handler", resource=resource.id, field="kind")
    return definition_of(resource)


def read(*entries: object, **fields: Any) -> SourceEntries:
    made = SourceEntries("feed", options(**fields), define)
    for entry in entries:
        made.add(entry)
    return made
