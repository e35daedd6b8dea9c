"""
`Kind`: how resources of one kind are held. Each has a stable name.

A replicated definition contains no function, only the kind's name. Each node looks the name up among the kinds that its
own app has registered.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple, Protocol, runtime_checkable

from pydrm.agent.handles.hold import Hold
from pydrm.agent.reports.truncation import message_of
from pydrm.core.state.records.resource import KIND_BYTES_MAX, Resource
from pydrm.errors import ConfigurationError, Elsewhere


class Kind(Protocol):
    """How resources of one kind are held; one object serves all of them."""

    def validate(self, resource: Resource) -> None:
        """
        Check the fields that this kind reads. Must not block or connect.

        Raises:
            InvalidResource: A field cannot be used. The error names it.
        """

    async def run(self, hold: Hold) -> None:
        """
        Open the resource, call `hold.ready()`, and keep it open until cancelled.

        When this returns or raises, nothing of the resource may be open any more: the agent then tells the cluster so.
        If it is cancelled while `hold.valid`, it may close politely, for as long as the close timeout. If it is
        cancelled when the hold is not valid, or for the second time, it must cut at once.

        After any other end the agent runs it again, with a backoff. `Permanent` ends it for good.
        """


@runtime_checkable
class Grouped(Protocol):
    """A kind whose resources belong to groups, such as one group for each host that they connect to."""

    def group(self, resource: Resource) -> str:
        """Return the group whose budget applies to *resource*; "" for none."""


@runtime_checkable
class TalksToThirdParty(Protocol):
    """A kind whose resources are held back together with all others that talk to the same third party."""

    def held_back_as(self, resource: Resource) -> str:
        """Return the name of the third party; "" to have *resource* held back with its group."""


@runtime_checkable
class Named(Protocol):
    """A kind that lists its fields. Other fields are allowed, but not if they look like a misspelt one."""

    @property
    def fields(self) -> frozenset[str]: ...


@runtime_checkable
class Remarking(Protocol):
    """A kind that has remarks on definitions that it accepts."""

    def remark_on(self, resource: Resource) -> str:
        """Return a remark on *resource* for people, such as that a field is ignored; "" if there is none."""


@runtime_checkable
class Subscriber(Protocol):
    """A kind whose resources receive events, such as `webhook`."""

    def topics(self, resource: Resource) -> tuple[str, ...]:
        """Return the topic patterns that *resource* subscribes to. Called after `validate`."""


class Interfaces(NamedTuple):
    """The optional interfaces of a kind, each the kind itself or None, and the field names that it declares."""

    grouped: Grouped | None
    remarking: Remarking | None
    subscriber: Subscriber | None
    talking: TalksToThirdParty | None
    fields: frozenset[str]


def is_guarded(kind: Kind) -> bool:
    """Whether *kind* says that it acts on third parties through guarded sockets alone (`only_guarded_sockets`)."""
    # Exactly True: a method of the app's that happens to have this name says nothing.
    return getattr(kind, "only_guarded_sockets", None) is True


class Kinds:
    """
    The kinds that one manager knows.

    Args:
        find: Returns a kind that the app has not registered, such as one of an installed package; None if there is
            none.
    """

    def __init__(self, find: Callable[[str], Kind | None] = lambda name: None) -> None:
        self._kinds: dict[str, Kind] = {}
        self._offered: dict[str, Callable[[], Kind]] = {}
        # By the kind's name. Kept, because `isinstance` with a Protocol takes longer than all else in opening a handle.
        self._interfaces: dict[str, Interfaces] = {}
        self._find = find

    def register(self, name: str, kind: Kind) -> None:
        """
        Add *kind* under *name*.

        Raises:
            ConfigurationError: *name* cannot be a kind's name, or another kind has it.
        """
        self._check_free(name)
        self._kinds[name] = kind

    def offer(self, name: str, make: Callable[[], Kind]) -> None:
        """
        Have *make* called for the kind *name* when it is first needed, on any thread.

        Raises:
            ConfigurationError: As for `register`.
        """
        self._check_free(name)
        self._offered[name] = make

    def _check_free(self, name: str) -> None:
        if not isinstance(name, str) or not name or not name.isprintable() or len(name.encode()) > KIND_BYTES_MAX:
            raise ConfigurationError(
                f"must be a string of 1 to {KIND_BYTES_MAX} bytes without control characters, not {name!r}",
                field="kind",
            )
        if name in self._kinds or name in self._offered:
            raise ConfigurationError(f"{name!r} has a handler already", field="kind")

    def unmade(self, names: Collection[str]) -> set[str]:
        """Return those of *names* that were offered and are not made yet. On any thread."""
        return {name for name in names if name in self._offered and name not in self._kinds}

    def make_all(self) -> None:
        """Make the kinds that were offered. In a thread: importing them takes a tenth of a second."""
        for name in self._offered:
            self.get(name)

    def get(self, name: str) -> Kind | None:
        """Return the kind called *name*, or None. Raises `ConfigurationError` if there is one that cannot be used."""
        kind = self._kinds.get(name)
        if kind is None:
            kind = self._offered[name]() if name in self._offered else self._find(name)
            if kind is not None:
                # Another thread may have been faster.
                kind = self._kinds.setdefault(name, kind)
        return kind

    def here(self, name: str, node: str) -> Kind:
        """Return the kind called *name*. If *node* does not have it, return one whose `run` asks for another node."""
        try:
            kind = self.get(name)
        except Exception as error:  # noqa: BLE001 (the border to what packages bring: it must not end the agent)
            return _Unusable(message_of(error) or type(error).__name__)
        return kind or _Unusable(f"kind {name!r} is not registered on node {node!r}")

    def held_back_as(self, resource: Resource) -> str:
        """Return the name under which the third party of *resource* is held back; "" for that of its group."""
        talking = self.interfaces(resource.kind).talking
        return talking.held_back_as(resource) if talking is not None else ""

    def remark_on(self, resource: Resource) -> str:
        """Return the remark of its kind on *resource*; "" if there is none."""
        remarking = self.interfaces(resource.kind).remarking
        return remarking.remark_on(resource) if remarking is not None else ""

    def interfaces(self, name: str) -> Interfaces:
        """Return the optional interfaces of the kind called *name*."""
        if (known := self._interfaces.get(name)) is not None:
            return known
        kind = self.here(name, "")
        found = Interfaces(
            kind if isinstance(kind, Grouped) else None,
            kind if isinstance(kind, Remarking) else None,
            kind if isinstance(kind, Subscriber) else None,
            kind if isinstance(kind, TalksToThirdParty) else None,
            kind.fields if isinstance(kind, Named) else frozenset(),
        )
        if name in self._kinds:
            self._interfaces[name] = found
        return found

    def __iter__(self) -> Iterator[str]:
        return iter(sorted({*self._kinds, *self._offered}))


class _Unusable:
    def __init__(self, why: str) -> None:
        self._why = why

    def validate(self, resource: Resource) -> None:
        """Accept everything: the fields of an unknown kind are unknown."""

    async def run(self, hold: Hold) -> None:
        # Another node may have the kind: a new version of the app reaches one node after the other.
        raise Elsewhere(self._why)
