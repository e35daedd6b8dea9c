"""`Settings`: the values that all nodes must agree on; and `Voter`, a node that votes."""

import msgspec

from pydrm.core.protocol_history import Since


class Voter(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    A node that votes.

    Attributes:
        replica_id: Generated with the data directory, so a node that lost its data is a new replica without a vote.
        address: Where peers reached it when it became a voter.
        confirmed: The log index up to which all entries are on its disk and committed; 0 if none is confirmed.
        process: The voter's process that confirmed this index.
    """

    name: str
    replica_id: str
    address: str = ""
    confirmed: int = 0
    process: str = ""

    def parts(self) -> tuple[object, ...]:
        parts = (self.name, self.replica_id, self.address)
        return (*parts, self.confirmed, self.process) if self.confirmed else parts


class Settings(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """
    The values that all nodes must agree on. They are set when the cluster is formed and changed by commands.

    Attributes:
        voters: Sorted by name.
        protocol: The active protocol; see `decide.protocol`.
        voters_revision: Incremented with each change of the voters.
        recovering: Whether the cluster was rebuilt from one replica after permanently losing quorum, and doesn't assign
            resources yet; see `decide.recovery`.
    """

    cluster_id: str
    voters: tuple[Voter, ...]
    lease_ttl_ms: int
    protocol: int = Since.FIRST_RELEASE
    voters_revision: int = 1
    recovering: bool = False

    def voter(self, name: str) -> Voter | None:
        return next((voter for voter in self.voters if voter.name == name), None)

    def parts(self) -> tuple[object, ...]:
        voters = tuple([voter.parts() for voter in self.voters])
        parts = (self.cluster_id, voters, self.lease_ttl_ms, self.protocol, self.voters_revision)
        return (*parts, True) if self.recovering else parts
