"""The result of probing a set of addresses, and the conclusions that can be drawn from it. Pure."""

import msgspec

from pydrm.engine.links.frames import ReplicaStatus
from pydrm.engine.membership.stale_disks import cannot_lead


class ProbeResults(msgspec.Struct, frozen=True):
    """
    Attributes:
        listed: The addresses that `discover` resolved to. Others may have been probed as well.
        found: The status of each replica that responded, by address.
        failed: Why there was no response, by address.
        unresolved: Why `listed` may be incomplete, or "".
    """

    listed: tuple[str, ...]
    found: dict[str, ReplicaStatus]
    failed: dict[str, str]
    unresolved: str = ""

    @property
    def silent(self) -> list[str]:
        """The listed addresses that did not respond."""
        return [address for address in self.listed if address in self.failed]

    @property
    def replicas(self) -> dict[str, ReplicaStatus]:
        """Like `found`, but a replica that responded at several addresses appears once."""
        return dict({one.replica_id: (address, one) for address, one in self.found.items()}.values())

    @property
    def cluster_ids(self) -> list[str]:
        """The ids of the clusters that were found, except those that another one has replaced."""
        replaced = {id for one in self.found.values() for id in one.replaces}
        return sorted({one.cluster_id for one in self.found.values()} - replaced - {""})

    def members(self, cluster_id: str) -> dict[str, ReplicaStatus]:
        """Return the replicas of one cluster, by address."""
        return {address: one for address, one in self.replicas.items() if one.cluster_id == cluster_id}

    def leader_to_join(self) -> ReplicaStatus | None:
        """
        Return the leader of the only cluster, if it has quorum.

        A cluster without quorum must not gain members, or it would outlive all replicas that have its state. One whose
        replicas are all waiting does not count, or a stale directory would block a rollout.
        """
        ids = [id for id in self.cluster_ids if self.is_running(id)]
        members = self.members(ids[0]).values() if len(ids) == 1 else ()
        return next((one for one in members if one.leads and not self.is_false_leader(one)), None)

    def is_false_leader(self, replica: ReplicaStatus) -> bool:
        """Return whether *replica* leads although another member has a voter list that rules this out."""
        newest = max(one.revision for one in (replica, *self.members(replica.cluster_id).values()))
        return replica.leads and cannot_lead([voter.name for voter in replica.voters], replica.revision, newest)

    def is_running(self, cluster_id: str) -> bool:
        """Return whether a member of the cluster responded that is not waiting after a restart."""
        return any(not one.is_waiting for one in self.members(cluster_id).values())

    def delays_return(self, me: ReplicaStatus) -> str:
        """Return why the restarted replica *me* cannot be sure that its cluster is still the only one, or ""."""
        found = self.found.values()
        others = [one for one in found if one.cluster_id not in ("", me.cluster_id)]
        if duplicates := [
            one.address for one in found if one.replica_id == me.replica_id and one.address != me.address
        ]:
            return (
                f"the replica at {duplicates[0]} runs on a copy of its data directory, or on the original. Stop the "
                "copy, and move its directory aside"
            )
        if any(one.has_promised for one in found):
            return "an init or a recover is in progress"
        if me.cluster_id not in self.cluster_ids:
            return "that cluster was replaced"
        if self.is_running(me.cluster_id) and not any(one.has_quorum for one in others):
            return ""  # a recovery would have stopped that member
        if others:
            return self.conflict or f"the replica at {others[0].address} still belongs to {others[0].cluster_id}"
        # Even a refused connection proves nothing: a firewall may send it, or the replica there is about to restart.
        if self.silent or self.unresolved:
            cause = f"no response from {', '.join(self.silent)}" if self.silent else self.unresolved
            return f"a newer cluster may exist ({cause}). If those replicas are gone permanently, run `pydrm recover`"
        return ""

    @property
    def conflict(self) -> str:
        """A description of the problem if there are several clusters, or ""."""
        ids = self.cluster_ids
        if len(ids) < 2 or self.leader_to_join() is not None:
            return ""
        named = " and ".join(f"{id} (at {min(self.members(id))})" for id in ids)
        return (
            f"there are several clusters of this name, which may hold the same resources: {named}. If `discover` "
            "leads to another environment, correct it. Otherwise keep one: stop all replicas of the others, and move "
            "their data directories aside"
        )
