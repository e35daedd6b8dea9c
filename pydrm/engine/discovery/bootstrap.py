"""
Creates a cluster of identical replicas on an operator's command: `pydrm init` or `pydrm recover`.

The replica that receives the command probes the others and derives a `ClusterSpec`. It then collects a promise from
every replica involved, and finally tells them to carry the cluster spec out.

    Rule 1.  The cluster id is a hash of the cluster spec's inputs, so a repeated command completes the same cluster.
    Rule 2.  A replica promises one cluster spec at a time, for `PROMISE_S`. It carries a cluster spec out only within
             `COMMIT_S` of its promise, and all promises are collected within `_COLLECT_S`. So none of them has expired
             by then.
    Rule 3.  `init` needs a promise from every replica that `discover` lists, and the operator must state their number.
    Rule 4.  A survivor that has promised a recovery leaves its old cluster, which therefore cannot regain quorum
             through it and grant leases that outlast the new cluster's wait.
    Rule 5.  The addresses that were silent are probed again after the promises. A replica that was restarted in between
             may have found a survivor that had not promised yet, and resumed the old cluster.
"""

import asyncio
from collections.abc import Collection, Sequence
from hashlib import blake2b
from typing import Protocol

from pydrm.core.state.records.settings import Voter
from pydrm.engine.discovery.probe_results import ProbeResults
from pydrm.engine.discovery.votes import Peer, best_spare
from pydrm.engine.disk.data_directory import REPLACED_KEPT
from pydrm.engine.links.frames import ClusterSpec, ReplicaStatus
from pydrm.engine.links.prober import SILENT
from pydrm.errors import ClusterRefused, Unavailable
from pydrm.results import Founded
from pydrm.system.clock import Clock

PROMISE_S = 15.0
COMMIT_S = 8.0
_COLLECT_S = 5.0


class Coordinator(Protocol):
    """The part of `Discovery` that the commands use."""

    async def probe_all(self) -> ProbeResults: ...

    async def request(self, address: str, spec: ClusterSpec, *, commit: bool) -> str:
        """Ask the replica at *address* to promise or carry out *spec*. Return why it did not, or ""."""


async def init(via: Coordinator, clock: Clock, *, replicas: int, voters: int, replaces: str) -> Founded:
    """Form a new cluster. Raises ClusterRefused if nothing was formed, or Unavailable if it may be incomplete."""
    probed = await via.probe_all()
    spec, initial_voters = plan_init(probed, replicas=replicas, voters=voters, replaces=replaces)
    await collect(via, clock, spec, initial_voters)
    await commit(via, spec, initial_voters, probed.members(replaces) if replaces else {})
    return Founded(spec.cluster_id, [voter.name for voter in spec.voters], replaces, [])


async def recover(via: Coordinator, clock: Clock, *, force: bool) -> Founded:
    """Create a new cluster from the survivor with the longest log. Raises as `init` does."""
    probed = await via.probe_all()
    spec, chosen, unreachable = plan_recovery(probed)
    former, name = spec.replaces[0], spec.voters[0].name
    if not force:
        raise ClusterRefused(_warning(former, name, unreachable), reason="unconfirmed")
    survivors = probed.members(former)
    silent = [address for address, reason in probed.failed.items() if reason == SILENT]
    await collect(via, clock, spec, survivors, silent)
    await commit(via, spec, [chosen], [address for address in survivors if address != chosen])
    return Founded(spec.cluster_id, [name], former, unreachable)


# --- deciding --------------------------------------------------------------------------------------------------------


def plan_init(probed: ProbeResults, *, replicas: int, voters: int, replaces: str) -> tuple[ClusterSpec, list[str]]:
    """Return the cluster spec of a new cluster and the addresses of its initial voters. Raises ClusterRefused."""
    former = probed.members(replaces) if replaces else {}
    if any(one.has_quorum for one in former.values()):
        raise _rejection(f"cluster {replaces} has quorum, so it cannot be replaced. Stop its replicas first")
    _reject_if_it_can_elect(replaces, former.values())
    listed = {probed.found[address].replica_id for address in probed.listed if address in probed.found}
    initial_voters = {at: one for at, one in probed.replicas.items() if one.replica_id in listed and at not in former}
    chosen = _spread([one for one in initial_voters.values() if one.role == "voter"], voters)
    cluster_id = _cluster_id(list(initial_voters.values()), chosen, replaces)
    for other in probed.cluster_ids:
        if other not in (cluster_id, replaces):
            raise _rejection(_already_formed(other, probed.members(other).values()))
    for address in probed.listed:
        if address in probed.failed:
            raise _rejection(
                f"{address} is listed by `discover` but cannot be asked ({probed.failed[address]}). It may belong to "
                "a running cluster. Try again when it responds or is no longer listed"
            )
    if len(initial_voters) != replicas:
        hint = probed.unresolved or "it must list all replicas, including those that are not ready"
        raise _rejection(
            f"expected {replicas} new replicas, but `discover` lists {len(initial_voters)}: "
            f"{', '.join(sorted(initial_voters)) or 'none'}; {hint}"
        )
    if not chosen:
        raise _rejection('all replicas have role = "worker", so none can vote')
    lease_ms = max((one.lease_ttl_ms for one in former.values()), default=0)
    replaced = _replaced(replaces, former.values()) if replaces else ()
    return ClusterSpec(cluster_id, chosen, replaced, replaced_lease_ms=lease_ms), sorted(initial_voters)


def plan_recovery(probed: ProbeResults) -> tuple[ClusterSpec, str, list[str]]:
    """
    Return the cluster spec, the address of the chosen survivor, and a description of each member that did not respond.

    Raises ClusterRefused.
    """
    if probed.conflict:
        raise _rejection(probed.conflict)
    if not probed.cluster_ids and probed.silent:
        raise _rejection(f"no replica that responds has the state of a cluster; {', '.join(probed.silent)} may have it")
    if not probed.cluster_ids:
        raise _rejection(
            "no replica has the state of a cluster. Check `discover` and the volumes. If the host names have changed, "
            "stop the replicas, restore the names, and replace each data directory with its folder `former`. To form "
            "an empty cluster instead: pydrm init --replicas N"
        )
    (former,) = probed.cluster_ids
    survivors = probed.members(former)
    names = {one.node for one in survivors.values()}
    if any(one.has_quorum for one in survivors.values()):
        raise _rejection(f"cluster {former} has quorum and needs no recovery")
    _reject_if_it_can_elect(former, survivors.values())
    # A stopping survivor would exit with the only copy of the new cluster's state.
    eligible = {at: one for at, one in survivors.items() if one.revision and not one.stopping}
    if not eligible:
        raise _rejection(f"no survivor of {former} can take over. Restart them, then: pydrm init --replicas N")
    address, chosen = max(eligible.items(), key=lambda item: (item[1].log_end, item[1].role == "voter", item[1].node))
    known = {voter.name: voter.address for voter in _newest_voters(survivors.values())}
    known |= {name: at for one in survivors.values() for name, at in one.nodes}
    unreachable = [f"{name} ({at})" for name, at in sorted(known.items()) if name not in names]
    unreachable += sorted({*probed.listed} & probed.failed.keys() - {*known.values()})
    replaces = _replaced(former, survivors.values())
    voters = (_voter(chosen),)
    return ClusterSpec(_cluster_id([chosen], voters, former), voters, replaces, recovers=True), address, unreachable


def _replaced(cluster_id: str, members: Collection[ReplicaStatus]) -> tuple[str, ...]:
    """Return the id of a cluster and those of its predecessors, whose replicas may still turn up."""
    return (cluster_id, *max((one.replaces for one in members), key=len, default=()))[:REPLACED_KEPT]


def _newest_voters(members: Collection[ReplicaStatus]) -> Sequence[Voter]:
    return max(members, key=lambda one: one.revision).voters if members else ()


def can_elect(members: Collection[ReplicaStatus]) -> bool:
    """Return whether *members* include a quorum. During an election, none of them reports one."""
    if all(one.is_waiting for one in members):
        return False  # they may wait for an address that stays silent
    names = {one.node for one in members}

    def has_quorum(voters: Sequence[Voter]) -> bool:
        return 2 * sum(voter.name in names for voter in voters) > len(voters)

    def is_behind(candidate: ReplicaStatus) -> bool:
        return any(one.applied > candidate.log_end[1] for one in members if one.revision >= candidate.revision)

    # A candidate counts by its own list, and never learns of a change that only a spare has applied.
    candidates = [one for one in members if one.node in {voter.name for voter in one.voters}]
    may_win = any(has_quorum(one.voters) for one in candidates if not is_behind(one))
    return may_win and has_quorum(_newest_voters(members))


def _reject_if_it_can_elect(cluster_id: str, members: Collection[ReplicaStatus]) -> None:
    if can_elect(members):
        raise _rejection(
            f"a quorum of the voters of {cluster_id} is reachable. If they elect no leader, check the network between "
            "them"
        )


def _spread(candidates: Sequence[ReplicaStatus], count: int) -> tuple[Voter, ...]:
    """Choose up to *count* voters, in different zones and on different hosts if possible."""
    left = [Peer(one.node, zone=one.zone, host=one.host) for one in candidates]
    chosen: list[Peer] = []
    while len(chosen) < count and (best := best_spare(left, chosen)) is not None:
        left.remove(best)
        chosen.append(best)
    names = {peer.name for peer in chosen}
    return tuple(_voter(one) for one in sorted(candidates, key=lambda one: one.node) if one.node in names)


def _voter(replica: ReplicaStatus) -> Voter:
    return Voter(replica.node, replica.replica_id, replica.address)


def _cluster_id(initial_voters: Sequence[ReplicaStatus], voters: Sequence[Voter], replaces: str) -> str:
    # The voters depend on the coordinator's setting, and two sets of them must never share an id.
    inputs = repr(
        (sorted(one.replica_id for one in initial_voters), [voter.name for voter in voters], replaces)
    ).encode()
    return f"{initial_voters[0].cluster}-{blake2b(inputs, digest_size=8).hexdigest()}" if initial_voters else ""


def _already_formed(cluster_id: str, members: Collection[ReplicaStatus]) -> str:
    if any(one.has_quorum for one in members):
        return f"the cluster is already formed, as {cluster_id}. New replicas join it automatically"
    return (
        f"cluster {cluster_id} exists but has no quorum. To keep its data, run `pydrm recover`. To discard it, add "
        f"--replaces {cluster_id}"
    )


def _warning(former: str, chosen: str, unreachable: Sequence[str]) -> str:
    return (
        f"nothing was changed. A recovery replaces cluster {former} with a new one that has the data of {chosen}, and "
        "cannot be undone. Changes that this replica has not received are lost, and the other survivors exit. "
        "Check the network: replicas that are only cut off may still have quorum. First delete these unreachable "
        "replicas, or stop them and move their data directories aside, because they could "
        f"hold the same resources: {', '.join(unreachable) or 'none'}. Then run: pydrm recover --force-new-cluster"
    )


def _rejection(message: str) -> ClusterRefused:
    return ClusterRefused(message, reason="conflict")


# --- asking ----------------------------------------------------------------------------------------------------------


async def collect(
    via: Coordinator, clock: Clock, spec: ClusterSpec, addresses: Collection[str], silent: Collection[str] = ()
) -> None:
    began = clock.now()
    if failure := await _send_to_all(via, spec, addresses, commit=False):
        raise _rejection(f"no cluster was created, because of {failure}")
    late = await asyncio.gather(*(via.request(address, spec, commit=False) for address in silent))
    if any(reason != SILENT for reason in late):
        raise _rejection("no cluster was created, because a replica that was unreachable has just responded. Try again")
    if clock.now() - began > _COLLECT_S:
        raise _rejection("no cluster was created, because the replicas took too long to respond. Try again")


async def commit(via: Coordinator, spec: ClusterSpec, addresses: Collection[str], former: Collection[str]) -> None:
    """Have the replicas at *addresses* carry *spec* out, and then tell those of the *former* cluster to exit."""
    if failure := await _send_to_all(via, spec, addresses, commit=True):
        raise Unavailable(f"cluster {spec.cluster_id} may be incomplete, because of {failure}. Repeat the command")
    # One that misses this learns it from its next probe.
    await _send_to_all(via, spec, former, commit=True)


async def _send_to_all(via: Coordinator, spec: ClusterSpec, addresses: Collection[str], *, commit: bool) -> str:
    """Send the request to all *addresses* at once. Return the first failure, or ""."""
    reasons = await asyncio.gather(*(via.request(address, spec, commit=commit) for address in addresses))
    return next((f"{address}: {reason}" for address, reason in zip(addresses, reasons, strict=True) if reason), "")
