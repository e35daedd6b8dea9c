"""Commands for cluster-wide settings; see `decide.settings` and `decide.recovery`."""

from pydrm.core.commands.request import Command
from pydrm.core.state.records.settings import Voter


class Form(Command, frozen=True, omit_defaults=True):
    """
    Bootstrap the cluster: bind the voters to their replica ids and store the initial settings.

    Attributes:
        identical: Whether it consists of identical replicas, which all support protocol 3. It then starts with that
            protocol, and assigns nothing for one lease_ttl, since it may succeed a cluster whose leases are valid.
    """

    cluster_id: str
    voters: tuple[Voter, ...]
    lease_ttl_ms: int
    identical: bool = False


class AddVoter(Command, frozen=True, omit_defaults=True):
    """
    Add a voter.

    Attributes:
        revision: The revision of the voter list that the proposer saw (compare-and-set).
        incarnation: If not 0, this incarnation of the node must have a lease and not be draining. Since protocol 3.
    """

    name: str
    replica_id: str
    address: str
    revision: int
    incarnation: int = 0


class RemoveVoter(Command, frozen=True):
    """Remove the voter with this name and replica id. See `AddVoter` for *revision*."""

    name: str
    replica_id: str
    revision: int


class ConfirmLog(Command, frozen=True):
    """
    Record that a voter has all entries up to *index* on disk, and that they are committed.

    Each voter proposes this for itself, so that all nodes can detect a later restart from a stale copy of its data.

    Attributes:
        process: Identifies the voter's process.
    """

    name: str
    replica_id: str
    process: str
    index: int


class RaiseProtocol(Command, frozen=True):
    """Permanently enable all protocols up to *to*. Rejected while any node does not support it."""

    to: int


class ChangeSettings(Command, frozen=True):
    """
    Change settings of the running cluster.

    Attributes:
        lease_ttl_ms: 0 leaves it unchanged.
    """

    lease_ttl_ms: int = 0


class StartTokens(Command, frozen=True):
    """Make *number* the next fencing token. Does nothing if the cluster has already used its counter."""

    number: int


class EndRecovery(Command, frozen=True):
    """Resume assigning resources. Proposed once every lease that the lost log may have granted has expired."""

    cluster_id: str


class NoteFounding(Command, frozen=True):
    """Record in the history, once, that replicas with `pod_selector` formed this cluster empty or *recovered* it."""

    cluster_id: str
    recovered: bool


class RecordFirstLists(Command, frozen=True):
    """Record that *sources* are about to be added to a new cluster, or that they have *loaded* a list."""

    sources: tuple[str, ...]
    loaded: bool
