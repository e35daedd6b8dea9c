"""The commands about the settings of the whole cluster; `decide.settings` and `decide.recovery` decide about them."""

from __future__ import annotations

from pydrm.core.commands.request import Command
from pydrm.core.state.records.settings import Voter


class Form(Command, frozen=True):
    """Form the cluster, once in its life: bind the voters to their replica ids and fix the settings."""

    cluster_id: str
    voters: tuple[Voter, ...]
    lease_ttl_ms: int


class AddVoter(Command, frozen=True):
    """
    Give a vote to one more node.

    Attributes:
        revision: The revision of the voters that the proposer saw: compare and set.
    """

    name: str
    replica_id: str
    address: str
    revision: int


class RemoveVoter(Command, frozen=True):
    """Take the vote from one node, which is named with its replica id. *revision* as in `AddVoter`."""

    name: str
    replica_id: str
    revision: int


class ConfirmLog(Command, frozen=True):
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


class RaiseProtocol(Command, frozen=True):
    """Allow everything that came with protocols up to *to*, for ever; refused while a node could not apply it."""

    to: int


class ChangeSettings(Command, frozen=True):
    """
    Change settings of the running cluster.

    Attributes:
        lease_ttl_ms: 0: leave it as it is.
    """

    lease_ttl_ms: int = 0


class EndRecovery(Command, frozen=True):
    """Assign resources again. Proposed when every lease that the lost log may have granted is over."""

    cluster_id: str
