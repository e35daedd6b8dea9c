"""
Recovery: a new cluster from the state of one replica, after a majority was lost for good.

`engine.disk.recovery` carries it out. The replica may lack entries that were acknowledged, or have some that were not.
So its log does not go on. Its state becomes that of another cluster, under these rules:

    Rule 1.  The new cluster has an id of its own, so nodes of the old one are refused. It has one voter.
    Rule 2.  Its numbers begin far above those of the old one. So no token or incarnation that the lost part of the log
             gave out is given out again.
    Rule 3.  No resource gets a holder or is moved until the longest lease is over that may run (`longest_lease_s`). The
             lost part of the log may have given a resource to a node that this state does not show. The holders that
             the state shows keep their resources until their leases end, as always.
    Rule 4.  The lost part of the log may have made lease_ttl longer, too. Only an operator knows that.
"""

from __future__ import annotations

from msgspec.structs import replace

from pydrm.core.commands.settings import EndRecovery
from pydrm.core.decide.decision import Decision, refused
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.changes import RecoveryBegun, RecoveryEnded
from pydrm.core.state.state import State

# More numbers than a lost part of the log can have given out. The counters have room for as many recoveries again.
SKIPPED_NUMBERS = 2**32


def decide_begin_recovery(
    state: State, *, node: str, replica_id: str, cluster_id: str, longest_lease_ms: int = 0
) -> Decision:
    """
    Make a new cluster of the state of this replica.

    This is no command of the log, because no other node takes part.

    Args:
        longest_lease_ms: How long a lease may run that the lost part of the log granted; 0: as long as this state
            shows.
    """
    settings = state.settings
    if settings is None:
        return refused(Reason.NOT_FORMED, f"the log of {node} has no settings of a cluster")
    voter = settings.voter(node)
    if voter is None or voter.replica_id != replica_id:
        names = ", ".join(voter.name for voter in settings.voters)
        return refused(Reason.NOT_FOUND, f"{node} has no vote as replica {replica_id}; the voters are {names}")
    recovering = replace(
        settings,
        cluster_id=cluster_id,
        voters=(voter,),
        voters_revision=settings.voters_revision + 1,
        recovering=True,
    )
    begun = RecoveryBegun(
        recovering,
        state.next_number + SKIPPED_NUMBERS,
        state.next_incarnation + SKIPPED_NUMBERS,
        lost_lease_ms=longest_lease_ms,
    )
    return Decision(Done(), (begun,))


def longest_lease_s(state: State) -> float:
    """Return how long a lease may run that was granted before the recovery."""
    return max(state.lease_ttls_s()[1], state.lost_lease_ms / 1000)


def decide_end_recovery(state: State, command: EndRecovery) -> Decision:
    settings = state.settings
    if settings is None:
        return refused(Reason.NOT_FORMED)
    if command.cluster_id != settings.cluster_id:
        return refused(Reason.STALE, f"the cluster is {settings.cluster_id}, not {command.cluster_id}")
    if not settings.recovering:
        return refused(Reason.STALE, "the cluster is not recovering")
    return Decision(Done(), (RecoveryEnded(replace(settings, recovering=False)),))
