"""`Checkpoint`, `KeptCheckpoint` and `Watermark`: progress that holders save for their successors."""

import msgspec

from pydrm.core.state.records.assignments import AssignmentKey
from pydrm.core.state.records.nodes import Incarnation

CHECKPOINT_BYTES_MAX = 4096


class Checkpoint(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The progress of a resource's handler, saved for the next holder.

    Attributes:
        token: The token that it was saved under, or the revision with which an operator set it.
        value: At most `CHECKPOINT_BYTES_MAX` bytes, which only the handler reads.
        watermark_us: The node's `Watermark` when the holder ended without a last checkpoint; 0: none.
    """

    resource: str
    slot: int
    token: int
    value: bytes
    watermark_us: int = 0

    @property
    def key(self) -> AssignmentKey:
        return (self.resource, self.slot)

    def parts(self) -> tuple[object, ...]:
        parts = (self.resource, self.slot, self.token, self.value)
        return (*parts, self.watermark_us) if self.watermark_us else parts


class KeptCheckpoint(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The checkpoint of a resource that its source has removed; see `decide.kept_checkpoints`. Since protocol 4.

    Attributes:
        identity: The `Definition.identity` of the resource.
        number: Marks the time of the removal; from the same counter as the tokens.
        checkpoint: None until the resource is gone, because its holder may still save one.
    """

    resource: str
    identity: bytes
    number: int
    duration_s: int
    checkpoint: Checkpoint | None = None

    @property
    def value_bytes(self) -> int:
        return len(self.checkpoint.value) if self.checkpoint is not None else 0

    def parts(self) -> tuple[object, ...]:
        checkpoint = self.checkpoint.parts() if self.checkpoint is not None else None
        return (self.resource, self.identity, self.number, self.duration_s, checkpoint)


class Watermark(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The time up to which an incarnation may have acted on due work, for each resource that it saved a checkpoint for.

    One record therefore covers all resources. It is kept until the node rejoins, and for as long as that incarnation
    may have handles, because the next holder of each resource needs the watermark.

    Attributes:
        until_us: Microseconds since the epoch, by the clock that the due times come from. No decision depends on it.
    """

    node: str
    incarnation: int
    until_us: int

    @property
    def by(self) -> Incarnation:
        return (self.node, self.incarnation)

    def parts(self) -> tuple[object, ...]:
        return (self.node, self.incarnation, self.until_us)
