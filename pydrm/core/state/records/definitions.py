"""
`Record`: a resource under management, with its `Definition`.

The rules for all records of the state are in the docstring of this package.
"""

from __future__ import annotations

import enum
from sys import intern

import msgspec
from msgspec.structs import force_setattr

# For every text that is kept for people: why a resource is paused, failed or held back, or a delivery dead.
REASON_CHARACTERS_MAX = 200

# The kinds of sources begin with this. Only a source can own other resources.
SOURCE_PREFIX = "source."

# The id of the source that owns what `pydrm apply` has added.
APPLIED = "pydrm.apply"


class Definition(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    A resource as the cluster keeps it.

    The log's commands carry it, so it is a map by names where the records are arrays.

    Attributes:
        fields: The resource's free fields as canonical msgpack. The state machine compares them and never reads them.
        source: The id of the source that owns it; "" if the app does. The deciders write it.
        topics: The patterns of the events that it subscribes to: see `topics`. They are in *fields* too, where only the
            kind can read them.
        group: The group whose budget it uses; "": none.
        configured: A node added it from its configuration, and nobody has added it since. The deciders write it, from
            protocol 3 on.
    """

    id: str
    kind: str
    fields: bytes
    weight: int = 1
    overlap: bool = False
    source: str = ""
    topics: tuple[str, ...] = ()
    group: str = ""
    configured: bool = False

    def __post_init__(self) -> None:
        # There are few kinds and groups, and msgspec makes new strings for each definition that it reads.
        force_setattr(self, "kind", intern(self.kind))
        force_setattr(self, "group", intern(self.group))

    @property
    def is_source(self) -> bool:
        """Whether it is a source, which can own other resources."""
        return self.kind.startswith(SOURCE_PREFIX)

    def parts(self) -> tuple[object, ...]:
        parts: tuple[object, ...] = (self.id, self.kind, self.fields, self.weight, self.overlap)
        # With their names, so that no two definitions can have the same parts.
        parts += (("source", self.source),) if self.source else ()
        parts += (("topics", *self.topics),) if self.topics else ()
        parts += (("group", self.group),) if self.group else ()
        parts += (("configured",),) if self.configured else ()
        return parts


class ParkedCause(enum.Enum):
    """Why a resource is to have no holder."""

    PAUSED = "paused"  # by a call of the app; ends by another
    QUARANTINED = "quarantined"  # every node gave it up; also ends when its time is over


class Parked(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A pause or a quarantine: the resource is to have no holder for now.

    Attributes:
        reason: For people.
        number: Names this pause or quarantine, for compare and set. From the same counter as the tokens.
        duration_ms: QUARANTINED: how long it lasts, in milliseconds from when it was applied.
    """

    cause: ParkedCause
    reason: str
    number: int
    duration_ms: int = 0

    def parts(self) -> tuple[object, ...]:
        return (self.cause.value, self.reason, self.number, self.duration_ms)


class Record(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    A resource under management.

    Attributes:
        revision: Grows with each change of the definition that needs a new handle. A handle is opened for one revision.
        following: The definition that was added while the old one was still being removed.
        parked: Set while the resource is to have no holder.
    """

    definition: Definition
    revision: int
    following: Definition | None = None
    parked: Parked | None = None

    @property
    def owner(self) -> str:
        """The source that owns it, by its definition or the one that follows; "" if the app does."""
        return (self.following or self.definition).source

    def parts(self) -> tuple[object, ...]:
        following = self.following.parts() if self.following else None
        parts = (*self.definition.parts(), self.revision, following)
        return (*parts, self.parked.parts()) if self.parked else parts
