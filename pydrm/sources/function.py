"""
`FunctionOrigin`: a source that is a function of the application, which yields or returns the list.

The function may be sync or async. A sync one always runs in the same thread, so it may block and may keep a connection
such as sqlite3's. If the hold ends while it is running, its result is ignored.
"""

import annotationlib
import asyncio
import inspect
import threading
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from typing import Any

import attrs

from pydrm.agent.handles.app_code.run import AtRelease, run_app
from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.outcomes.failure import Origin
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import ConfigurationError
from pydrm.handlers.blocking.calls import BlockingCalls
from pydrm.handlers.fields.reader import FieldReader, table
from pydrm.sources.fetching import Api, FetchedList, Fetcher, unusable
from pydrm.sources.options import FEW_REMOVALS, SourceOptions
from pydrm.sources.plugin import POLL_S, listed
from pydrm.system.clock import Clock
from pydrm.system.threads import Pool

type SourceFunction = Callable[[], Iterable[Any] | AsyncIterable[Any] | Awaitable[Iterable[Any]]]


class FunctionOrigin:
    """
    Has only the fields common to all sources.

    Raises:
        ConfigurationError: *function* needs arguments.
    """

    def __init__(self, name: str, function: SourceFunction, clock: Clock) -> None:
        try:
            inspect.signature(function, annotation_format=annotationlib.Format.STRING).bind()
        except TypeError:
            raise ConfigurationError(f"the function of {name!r} must take no arguments", field="source") from None
        self._function = function
        self._clock = clock

    def check(self, resource: Resource) -> SourceOptions:
        read = FieldReader(resource)
        options = SourceOptions.read(read, poll_s=POLL_S)
        # While a deploy replaces a class by a function, the cluster still has the class's definition.
        read.field("config", table)
        read.reject_unknown()
        return attrs.evolve(options.sparing(FEW_REMOVALS, resource), is_function=True)

    def fetcher(self, context: HoldContext) -> Fetcher:
        return _FunctionFetcher(self._function, context, self._clock)


class _FunctionFetcher:
    def __init__(self, function: SourceFunction, context: HoldContext, clock: Clock) -> None:
        self._function = function
        self._label = getattr(function, "__name__", "the function")
        self._context = context
        self._clock = clock
        self._thread = Pool(1, "pydrm source", idle_s=threading.TIMEOUT_MAX)
        self._calls = BlockingCalls(context, self._thread, waits=False)

    async def open(self, api: Api) -> None:
        pass

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList:
        # The function may call the application's database or a third party.
        entries = await run_app(
            self._context, self._label, self._list, at_release=AtRelease.CANCEL, origin=Origin.UNKNOWN
        )
        # Unlike in a class, None doesn't mean "no change": it is the result of a function that lacks its `return`.
        if not isinstance(entries, list):
            problem = f"{self._label} returned {type(entries).__name__}; it must yield resources, or return a list"
            raise unusable(problem, Origin.APP)
        return FetchedList(entries)

    async def wait(self, seconds: float) -> None:
        await (self._clock.sleep(seconds) if seconds else asyncio.Event().wait())

    async def close(self) -> None:
        self._thread.shutdown(wait=False)

    async def _list(self) -> object:
        function = self._function
        if inspect.iscoroutinefunction(function):
            entries = await function()
        elif inspect.isasyncgenfunction(function):
            entries = function()
        else:
            entries = await self._calls.call(self._context, lambda: listed(function()))
        if isinstance(entries, AsyncIterable):
            return [entry async for entry in entries]
        return listed(entries)
