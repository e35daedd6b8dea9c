"""
The result of a command: it took effect (`Done`) or was rejected (`Rejected`).

Results are cached for as long as a client may retry its request, so they are part of the state and its digest. Even the
text of a rejection must therefore not change while two versions may run together; see `decide.protocol`, rule 4.
"""

import enum

import msgspec


class Reason(enum.Enum):
    """The reason why a command was rejected."""

    NOT_FORMED = "not-formed"
    ALREADY_FORMED = "already-formed"
    SETTINGS_DIFFER = "settings-differ"
    STALE = "stale"  # the state that the command names has changed
    LEASE_RUNNING = "lease-running"  # the node's former process may still be alive
    SUPERSEDED = "superseded"
    EXPIRED = "expired"
    NOT_FOUND = "not-found"
    FORGOTTEN = "forgotten"  # the client had stopped waiting for this request
    INVALID = "invalid"
    FULL = "full"  # the event store is full
    TOO_OLD = "too-old"  # the node's version of pydrm cannot apply all commands of the cluster's log
    UNSUPPORTED = "unsupported"  # not every node could apply it
    BUG = "bug"


class Done(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, tag="done"):
    """
    The command took effect.

    Attributes:
        number: Join: the incarnation. AddVoter, RemoveVoter: the new revision of the voter set.
        created, updated, unchanged, removed: Resource counts. Publish: the number of matching subscriptions
            (*created*), and whether the id was a duplicate (*unchanged*). ReplayDeliveries, ForgetPublished: the number
            of records affected.
        missing: Remove-, Pause-, ResumeResources: the ids that don't exist. SaveCheckpoints: the stale tokens.
            TakePermits: the resources that were not granted a permit.
        foreign: Add-, RemoveResources from a source: the ids that were skipped because the application or another
            source owns them.
    """

    number: int = 0
    created: int = 0
    updated: int = 0
    unchanged: int = 0
    removed: int = 0
    missing: tuple[str, ...] = ()
    foreign: tuple[str, ...] = ()

    def parts(self) -> tuple[object, ...]:
        parts = ("done", self.number, self.created, self.updated, self.unchanged, self.removed, self.missing)
        return (*parts, self.foreign) if self.foreign else parts


class Rejected(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, tag="refused"):
    """The command was rejected and changed nothing."""

    reason: Reason
    detail: str = ""

    def parts(self) -> tuple[object, ...]:
        return ("refused", self.reason.value, self.detail)


CommandResponse = Done | Rejected
