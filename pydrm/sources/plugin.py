"""
`PluginOrigin`: the kind "source.NAME", an application class that returns the list.

    class Customers:
        def setup(self, config, api): ...        # optional; called once when this node gets the source
        def fetch_resources(self): ...           # returns the whole list; None: change nothing
        def tear_down(self): ...                 # optional; called once when this node loses the source or stops

Each method may be sync or async. Each hold creates its own instance, without arguments. Sync methods run sequentially
in a thread dedicated to that instance, so they may block. If the hold ends while a sync method is running, its result
is ignored, and `tear_down` is called after it returns.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol

from pydrm.agent.handles.hold import Hold
from pydrm.agent.reports.bugs import log_bug
from pydrm.agent.reports.redaction import without_secrets
from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import ConfigurationError, Fenced
from pydrm.handlers.fields.reader import FieldReader, table
from pydrm.sources.fetching import Api, FetchedList, Fetcher, FetchFailed
from pydrm.sources.options import SourceOptions
from pydrm.system.clock import Clock

POLL_S = 60.0

Entries = Iterable[Any] | None


class Plugin(Protocol):
    """The required part of an application's source class."""

    def fetch_resources(self) -> Entries | Awaitable[Entries]: ...


class PluginOrigin:
    """
    Fields: `config`, a mapping that is passed to `setup`.

    Raises:
        ConfigurationError: *plugin* has no `fetch_resources`.
    """

    def __init__(self, name: str, plugin: Callable[[], Any], clock: Clock) -> None:
        if not callable(plugin) or not callable(getattr(plugin, "fetch_resources", None)):
            raise ConfigurationError(
                f"source {name!r} needs a class with the method fetch_resources, not {plugin!r}", field="source"
            )
        self._plugin = plugin
        self._clock = clock

    def check(self, resource: Resource) -> SourceOptions:
        read = FieldReader(resource)
        options = SourceOptions.read(read, poll_s=POLL_S)
        read.field("config", table)
        read.reject_unknown()
        return options

    def fetcher(self, hold: Hold) -> Fetcher:
        return _PluginFetcher(self._plugin, hold, self._clock)


class _PluginFetcher:
    def __init__(self, plugin: Callable[[], Any], hold: Hold, clock: Clock) -> None:
        self._make = plugin
        self._hold = hold
        self._config = FieldReader(hold.resource).field("config", table)
        self._clock = clock
        self._plugin: Any = None
        # One thread for each instance: objects such as sqlite3 connections must be used in the thread that made them.
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="pydrm source")

    async def open(self, api: Api) -> None:
        try:
            plugin = self._make()
            # From here on `tear_down` is called, even if `setup` fails.
            self._plugin = plugin
            if hasattr(plugin, "setup"):
                await self._call(plugin.setup, self._config, api)
        except (FetchFailed, Fenced):
            await self._tear_down()
            raise
        except Exception as error:  # application code may raise anything
            failure = self._failed("setup", error)
            await self._tear_down()
            raise failure from error

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList:
        try:
            entries = await self._call(_listed(self._plugin.fetch_resources))
        except (FetchFailed, Fenced):
            raise
        except Exception as error:  # application code may raise anything
            raise self._failed("fetch_resources", error) from error
        if entries is not None and (isinstance(entries, (str, bytes, Mapping)) or not hasattr(entries, "__iter__")):
            raise FetchFailed(f"fetch_resources returned {type(entries).__name__} instead of a list")
        return FetchedList(entries if entries is None or isinstance(entries, list) else [*entries])

    async def wait(self, seconds: float) -> None:
        await (self._clock.sleep(seconds) if seconds else asyncio.Event().wait())

    async def close(self) -> None:
        try:
            await self._tear_down()
        finally:
            self._thread.shutdown(wait=False, cancel_futures=True)

    def _failed(self, method: str, error: Exception) -> FetchFailed:
        log_bug(self._hold, method, error)
        return FetchFailed(without_secrets(self._hold, f"{method} raised {type(error).__name__}: {error}"))

    async def _tear_down(self) -> None:
        plugin, self._plugin = self._plugin, None
        if plugin is not None and hasattr(plugin, "tear_down"):
            await self._call(plugin.tear_down)

    async def _call(self, method: Callable[..., Any], *arguments: object) -> Any:
        if inspect.iscoroutinefunction(method):
            return await method(*arguments)
        context = contextvars.copy_context()
        result = await asyncio.get_running_loop().run_in_executor(self._thread, context.run, method, *arguments)
        # A sync method may return an awaitable of another library.
        return await result if inspect.isawaitable(result) else result


def _listed(fetch: Callable[[], Any]) -> Callable[[], Any]:
    """Wrap *fetch* to consume an iterator, such as a cursor, in the same thread, and to copy a list."""
    if inspect.iscoroutinefunction(fetch):

        @functools.wraps(fetch)
        async def fetch_list() -> Any:
            return _taken(await fetch())

        return fetch_list
    return lambda: _taken(fetch())


def _taken(entries: Any) -> Any:
    return [*entries] if isinstance(entries, (Iterator, list)) else entries
