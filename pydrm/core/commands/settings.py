"""The commands about the settings of the whole cluster; `decide.settings` and `decide.recovery` decide about them."""

from __future__ import annotations

import msgspec

from pydrm.core.state.records.settings import Voter


class Form(msgspec.Struct, frozen=True, gc=False):
    """Form the cluster, once in its life: bind the voters to their replica ids and fix the settings."""

    cluster_id: str
    voters: tuple[Voter, ...]
    lease_ttl_ms: int


class AddVoter(msgspec.Struct, frozen=True, gc=False):
    """
    Give a vote to one more node.

    Attributes:
        revision: The revision of the voters that the proposer saw: compare and set.
    """

    name: str
    replica_id: str
    address: str
    revision: int


class RemoveVoter(msgspec.Struct, frozen=True, gc=False):
    """Take the vote from one node, which is named with its replica id. *revision* as in `AddVoter`."""

    name: str
    replica_id: str
    revision: int


class ConfirmLog(msgspec.Struct, frozen=True, gc=False):
    """
    Record that a voter has every entry up to *index* on its disk, and that they are committed.

    Each voter proposes this for itself. So all nodes can tell when it is started from an old copy of its data later.

    Attributes:
        process: Names the process of the voter.
    """

    name: str
    replica_id: str
    process: str
    index: int


class RaiseProtocol(msgspec.Struct, frozen=True, gc=False):
    """Allow everything that came with protocols up to *to*, for ever; refused while a node could not apply it."""

    to: int


class ChangeSettings(msgspec.Struct, frozen=True, gc=False):
    """
    Change settings of the running cluster.

    Attributes:
        lease_ttl_ms: 0: leave it as it is.
    """

    lease_ttl_ms: int = 0


class EndRecovery(msgspec.Struct, frozen=True, gc=False):
    """Assign resources again. Proposed when every lease that the lost log may have granted is over."""

    cluster_id: str
