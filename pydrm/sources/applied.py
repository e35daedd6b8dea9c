"""
`AppliedOrigin`: the source that owns resources added by `pydrm apply`. It has no list to fetch.

Using a source lets the command find its own resources again: the cluster records the owner of each resource, and
ownership changes when the application adds the same resource.
"""

import asyncio
from collections.abc import Mapping

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.core.state.records.resource import Json, Resource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources.fetching import Api, FetchedList
from pydrm.sources.options import SourceOptions


class AppliedOrigin:
    def check(self, resource: Resource) -> SourceOptions:
        return SourceOptions.read(FieldReader(resource), poll_s=0)

    def fetcher(self, context: HoldContext) -> AppliedOrigin:
        return self

    async def open(self, api: Api) -> None:
        pass

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        """Return None: nothing has changed."""
        return None

    async def wait(self, seconds: float) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass
