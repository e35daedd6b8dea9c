"""The commands about resources; `decide.resources`, `decide.parking` and `decide.placement` decide about them."""

from __future__ import annotations

from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.request import Command
from pydrm.core.state.records.definitions import Definition


class AddResources(Command, frozen=True):
    """
    Put resources under management, all or none.

    Attributes:
        if_absent: Leave a resource that exists as it is, rather than replace its definition.
        source: The handle of the source that lists them. None if the app adds them; the app overrules every source.
    """

    definitions: tuple[Definition, ...]
    if_absent: bool = False
    source: HandleRef | None = None


class RemoveResources(Command, frozen=True):
    """
    Take resources out of management.

    Attributes:
        source: The handle of the source that removes them, which can remove only its own. None if the app does.
    """

    ids: tuple[str, ...]
    source: HandleRef | None = None


class PauseResources(Command, frozen=True):
    """Leave these resources without a holder until they are resumed."""

    ids: tuple[str, ...]
    reason: str = ""


class ResumeResources(Command, frozen=True):
    """End the pause or the quarantine of these resources."""

    ids: tuple[str, ...]


class EndQuarantine(Command, frozen=True):
    """End quarantine *number*, whose time is over. A later quarantine of the resource has another number."""

    resource: str
    number: int


class ForceRelease(Command, frozen=True):
    """Take an assignment from its holder without waiting for it; an exception to "one holder"."""

    resource: str
    slot: int
    token: int
    reason: str


class Move(Command, frozen=True):
    """Have another node take a resource over: *node*. Its holder closes it when that one is ready to open it."""

    resource: str
    node: str


class Place(Command, frozen=True):
    """Go on with placing and moving where an earlier command reached its limit."""
