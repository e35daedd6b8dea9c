"""The result of probing a set of addresses, and the conclusions that can be drawn from it. Pure."""

from __future__ import annotations

import msgspec

from pydrm.engine.links.frames import Standing


class Survey(msgspec.Struct, frozen=True):
    """
    Attributes:
        listed: The addresses that `discover` resolved to. Others may have been probed as well.
        found: The standing of each replica that responded, by address.
        failed: Why there was no response, by address.
    """

    listed: tuple[str, ...]
    found: dict[str, Standing]
    failed: dict[str, str]

    @property
    def replicas(self) -> dict[str, Standing]:
        """Like `found`, but a replica that responded at several addresses appears once."""
        return dict({one.replica_id: (address, one) for address, one in self.found.items()}.values())

    @property
    def cluster_ids(self) -> list[str]:
        """The ids of the clusters that were found, except those that another one has replaced."""
        replaced = {id for one in self.found.values() for id in one.replaces}
        return sorted({one.cluster_id for one in self.found.values()} - replaced - {""})

    def members(self, cluster_id: str) -> dict[str, Standing]:
        """Return the replicas of one cluster, by address."""
        return {address: one for address, one in self.replicas.items() if one.cluster_id == cluster_id}

    def leader_to_join(self) -> Standing | None:
        """
        Return the leader of the only cluster, if it has quorum.

        A cluster without quorum must not gain members, or it would outlive all replicas that have its state.
        """
        ids = self.cluster_ids
        return next((one for one in self.members(ids[0]).values() if one.leads), None) if len(ids) == 1 else None

    @property
    def conflict(self) -> str:
        """A description of the problem if there are several clusters, or ""."""
        ids = self.cluster_ids
        if len(ids) < 2:
            return ""
        named = " and ".join(f"{id} (at {min(self.members(id))})" for id in ids)
        return (
            f"there are several clusters of this name, which may hold the same resources: {named}. Keep one, and stop "
            "all replicas of the others"
        )
