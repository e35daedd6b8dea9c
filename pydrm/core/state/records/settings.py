"""`Settings`: the values that all nodes must agree on; and `Voter`, a node that votes."""

from __future__ import annotations

import msgspec


class Voter(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """
    A node that votes.

    Attributes:
        replica_id: Made together with its data directory. So a node that lost its data is another replica, without a
            vote.
        address: Where peers reached it when it became a voter.
        confirmed: Its disk has every entry up to this one, and they are committed; 0 if it has confirmed none.
        process: The process of the voter that confirmed that.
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
    The values that all nodes must agree on. It is set when the cluster is formed, and changed by commands.

    Attributes:
        voters: In the order of their names.
        protocol: The protocol in force; see `decide.protocol`.
        voters_revision: Grows by one with each change of the voters.
        recovering: The cluster was made from the state of one replica, after a majority was lost for good, and assigns
            nothing yet; see `decide.recovery`.
    """

    cluster_id: str
    voters: tuple[Voter, ...]
    lease_ttl_ms: int
    protocol: int = 1
    voters_revision: int = 1
    recovering: bool = False

    def voter(self, name: str) -> Voter | None:
        return next((voter for voter in self.voters if voter.name == name), None)

    def parts(self) -> tuple[object, ...]:
        voters = tuple([voter.parts() for voter in self.voters])
        parts = (self.cluster_id, voters, self.lease_ttl_ms, self.protocol, self.voters_revision)
        return (*parts, True) if self.recovering else parts
