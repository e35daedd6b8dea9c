"""`Reading`: the numbers of a node and its cluster at one moment."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pydrm.monitoring.instruments import Histogram


@attrs.frozen
class ClusterReading:
    """
    The cluster, as one node knows it.

    Attributes:
        resources: Their number by state.
        nodes: Their number by state; a voter that never joined is "absent".
        unheld_s: For how long the resource that has waited the longest has had no holder.
        held_back_s: For how many seconds each third party is still held back.
        failed_deliveries: The number of webhook deliveries that are not tried any more.
    """

    resources: Mapping[str, int]
    nodes: Mapping[str, int]
    unheld_s: float
    held_back_s: Mapping[str, float]
    failed_deliveries: int


@attrs.frozen
class Reading:
    """
    Attributes:
        cluster, node: Their names.
        is_leader, has_majority, has_lease, tolerated_voter_failures: As in `ResourceManager.status`.
        held: The number of resources that the node holds, by condition.
        moves: How many resources have come from another node to this one, by reason.
        reconnects, refusals: How often this node has opened a resource again, and was told "not now", by third party.
        lost_messages: The number of messages that did not reach the app, by reason.
        lease_left: How much of the lease was left at each renewal.
        whole: None while the node has neither quorum nor a lease.
    """

    cluster: str
    node: str
    is_leader: bool
    has_majority: bool
    has_lease: bool
    tolerated_voter_failures: int
    held: Mapping[str, int]
    moves: Mapping[str, int]
    reconnects: Mapping[str, int]
    refusals: Mapping[str, int]
    callback_failures: int
    lost_messages: Mapping[str, int]
    elections_won: int
    callbacks: Histogram
    lease_left: Histogram
    loop_lag: Histogram
    syncs: Histogram
    whole: ClusterReading | None
