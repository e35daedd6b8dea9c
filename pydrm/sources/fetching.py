"""
The interfaces between `SourceSync` and the ways to fetch a list: `Origin`, `Fetcher` and `Api`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

import attrs

from pydrm.agent.handles.hold import Hold
from pydrm.core.state.records.resource import Json, Resource
from pydrm.sources.options import SourceOptions


class FetchFailed(Exception):
    """
    The list could not be fetched.

    Attributes:
        delay_s: For how long the server asked not to be requested; 0 if it did not.
        refused: Whether the server refused the request, so that it is not repeated before the next fetch is due.
    """

    def __init__(self, message: str, *, delay_s: float = 0.0, refused: bool = False) -> None:
        super().__init__(printable(message))
        self.delay_s = delay_s
        self.refused = refused


def printable(text: str) -> str:
    """Return *text* in a form that can be encoded: bytes that were no valid text are shown as numbers."""
    return text.encode(errors="backslashreplace").decode()


@attrs.frozen
class FetchedList:
    """
    Attributes:
        entries: The whole list, which is emptied once it was used. None: change nothing.
        validators: Values with which the next fetch can ask whether the list has changed; empty if there are none.
    """

    entries: list[Any] | None
    validators: Mapping[str, Json] = attrs.field(factory=dict)


class Api(Protocol):
    """The argument `api` of a plugin's `setup`, with which the plugin can change entries between fetches."""

    @property
    def resource(self) -> Resource:
        """The definition of the source itself."""

    async def add(self, *entries: Mapping[str, Any] | Resource) -> None:
        """
        Add or update entries now. An entry that is missing in the next list is removed then.

        Raises:
            InvalidResource: An entry cannot be used; none was added.
            Fenced: This node no longer holds the source.
        """

    async def remove(self, *ids: str) -> None:
        """Remove entries now, if the source owns them. Raises Fenced like `add`."""

    def fetch_soon(self) -> None:
        """Have `fetch_resources` called at once rather than after the interval `poll`. Call it on the event loop."""


class Fetcher(Protocol):
    """Fetches the list, for one hold."""

    async def open(self, api: Api) -> None:
        """Prepare fetching. Called once before `fetch`, and again if it raised FetchFailed."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:
        """
        Return the whole list; None if it has not changed since a fetch that returned the validators *known*.

        Raises:
            FetchFailed: The list could not be fetched. The message contains no secrets.
        """

    async def wait(self, seconds: float) -> None:
        """Return when the next fetch is due: after the interval *seconds*, or for a file when it has changed."""

    async def close(self) -> None:
        """Close everything. Safe to repeat."""


class Origin(Protocol):
    """Where lists come from: one for each kind of source."""

    def check(self, resource: Resource) -> SourceOptions:
        """
        Check all fields, and return those that every source has.

        Raises:
            InvalidResource: A field cannot be used; it is named.
        """

    def fetcher(self, hold: Hold) -> Fetcher: ...
