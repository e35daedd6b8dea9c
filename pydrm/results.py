"""
The values that calls of `ResourceManager` and `Client` return.

They stand apart from what makes them, so that a client can return them without importing a node.
"""

from __future__ import annotations

from typing import TypedDict

import attrs

__all__ = [
    "AssignmentView",
    "BudgetRow",
    "ClusterStatus",
    "Delivered",
    "Explanation",
    "FailedDelivery",
    "HistoryEntry",
    "HoldbackRow",
    "LeaseRow",
    "LeftRow",
    "MessageCounts",
    "NodeRow",
    "Plan",
    "ProtocolRow",
    "Publication",
    "ReleaseRow",
    "ResourceCounts",
    "ResourceRow",
    "SharedSettings",
]


@attrs.frozen
class AssignmentView:
    """
    The assignment of a resource to its holder.

    Attributes:
        resource: The id of the resource.
        slot: Always 0.
        state: "waiting", "opening", "open", "retrying", "failed", "stuck", "releasing", "removing", "paused" or
            "quarantined"; "closed" if the holder is the node that was asked, and has closed the resource because its
            lease is over; "unknown" instead of "open" if that node has no lease and another one was the holder.
        holder: The name of the node that holds the resource; None if no node does.
        token: The holder's fencing token; None without a holder.
        detail: The last error, the reason of a pause or a quarantine, or why no node can hold the resource; or "".
        next_try: When the holder of a "retrying" resource tries again, in seconds since the epoch; None if that is
            soon.
    """

    resource: str
    slot: int
    state: str
    holder: str | None
    token: int | None
    detail: str = ""
    next_try: float | None = None


@attrs.frozen
class Delivered:
    """
    Attributes:
        node, token: The node that sent the data, and the fencing token under which it did.
    """

    node: str
    token: int


@attrs.frozen
class Publication:
    """
    The result of publishing an event.

    Attributes:
        event_id: The id by which receivers know the event.
        matched: How many subscriptions matched when the event was published first.
        duplicate: Whether the event had been published before. Then this call did nothing.
    """

    event_id: str
    matched: int
    duplicate: bool


@attrs.frozen
class FailedDelivery:
    """
    A delivery that the cluster does not try any more.

    Attributes:
        resource: The id of the webhook.
        event: The number of the event in this cluster.
        event_id: The id of the event that receivers get.
        attempts: The number of attempts, as far as it is known.
        reason: Why there are no more attempts, in words.
    """

    resource: str
    event: int
    event_id: str
    topic: str
    attempts: int
    reason: str


class ResourceRow(TypedDict):
    """
    A resource in a listing.

    Attributes:
        source: The id of the source that brought the resource; None if the app added it.
        state, holder, token, detail, next_try: As in `AssignmentView`.
    """

    id: str
    kind: str
    state: str
    holder: str | None
    token: int | None
    detail: str
    next_try: float | None
    source: str | None


class ReleaseRow(TypedDict):
    """
    A release by force.

    Attributes:
        number: Counts the releases of the cluster.
        id: The id of the resource.
        node, token: The node that held it, and the fencing token under which it did.
        reason: Why, in the words of who released it.
    """

    number: int
    id: str
    node: str
    token: int
    reason: str


class ResourceCounts(TypedDict):
    """
    How many resources there are. Each is held, unheld, moving or parked.

    Attributes:
        open, failing: Of the held ones: those that work; those that are retried, failed for good, or stuck.
        unheld: Those that wait for a holder.
        moving: Those that their holder closes, or that a new one opens.
        parked: Those that are paused or quarantined.
    """

    total: int
    held: int
    open: int
    failing: int
    unheld: int
    moving: int
    parked: int


class NodeRow(TypedDict):
    """
    A node in a listing.

    Attributes:
        state: "absent" is a voter that never joined.
        votes: Whether the node is a voter.
        incarnation: Counts the joins of the cluster; 0 if the node never joined.
        held: The number of resources that are assigned to the node.
        cordon: "cordoned" if an operator has it get nothing new, "drained" if it is to hand over its resources, too; or
            "".
        detail: Why the node does not have its share of the resources, in words; or "".
    """

    node: str
    state: str
    votes: bool
    incarnation: int
    held: int
    cordon: str
    detail: str


class LeftRow(TypedDict):
    """
    A resource that a drained node still holds.

    Attributes:
        goes_on: Whether it is on its way, or about to be.
        why: Why it is still there, in words.
    """

    id: str
    goes_on: bool
    why: str


class Plan(TypedDict):
    """
    The handover of a node that would stop now.

    Attributes:
        without: The node.
        is_safe: Whether it may stop now: `problems` is empty.
        problems: What would go wrong, in words.
        ids: The resources that it holds, sorted.
        to: How many of them go to which node, by name.
        unheld: Those that no other node may hold, sorted.
        seconds: How long that takes by the budgets of their groups, and on machines that are not busy.
    """

    without: str
    is_safe: bool
    problems: list[str]
    ids: list[str]
    to: dict[str, int]
    unheld: list[str]
    seconds: float


class LeaseRow(TypedDict):
    valid: bool
    incarnation: int


class MessageCounts(TypedDict):
    """The messages that callbacks of a node did not get, by reason: see `pydrm.handlers.delivery.counters.Counts`."""

    callback_failures: int
    dropped_messages: int
    overflowed_messages: int
    undecodable_messages: int
    cut_off_entries: int


class SharedSettings(TypedDict):
    """
    The settings that all nodes share. Times are in seconds.

    Attributes:
        lease_ttl: How long a node's lease lasts; None before the cluster is formed.
    """

    lease_ttl: float | None


class ProtocolRow(TypedDict):
    """
    Which commands nodes of different versions use together.

    Attributes:
        in_force: The protocol that the cluster uses; 0 before it is formed.
        newest: The newest one that the node can apply.
        waits_for: Why that one is not in force, in words; or "".
    """

    in_force: int
    newest: int
    waits_for: str


class ClusterStatus(TypedDict):
    """
    How a node sees its cluster.

    Attributes:
        leader: None while there is none.
        term: The term of the Raft group.
        applied: The newest entry of the log that this node has applied.
        tolerated_voter_failures: How many more voters may fail before the cluster loses its quorum. Voters that are
            down, stopping or not linked with this node count as failed; 0 without quorum.
        digest: A hash of the state as of entry `applied`. Nodes that have applied the same entry have the same one.
        problem: What keeps the node or its cluster from working, in words; or "".
    """

    node: str
    cluster: str
    leader: str | None
    term: int
    applied: int
    has_majority: bool
    voters: list[str]
    tolerated_voter_failures: int
    nodes: list[NodeRow]
    resources: ResourceCounts
    digest: str
    protocol: ProtocolRow
    lease: LeaseRow
    messages: MessageCounts
    problem: str


class HoldbackRow(TypedDict):
    """
    Attributes:
        seconds: The whole length.
    """

    seconds: float
    reason: str


class BudgetRow(TypedDict):
    """
    A group of resources that has limits, or is held back.

    Attributes:
        connects_per_second, connections, requests_per_second, sessions_per_day, connections_per_node: Its limits; None:
            no limit.
        resources: The number of its resources that are assigned to a node. One that moves counts at both nodes.
        connected: The number of permits to connect that are in use.
        sessions: The number of connections that have begun in the last 24 to 25 hours; 0 without that limit.
        held_back: None if the group is not held back.
    """

    group: str
    connects_per_second: float | None
    connections: int | None
    requests_per_second: float | None
    sessions_per_day: int | None
    connections_per_node: int | None
    resources: int
    connected: int
    sessions: int
    held_back: HoldbackRow | None


class HistoryEntry(TypedDict):
    """
    Something that has happened to a resource.

    Attributes:
        number: Counts the entries of the cluster. They have the same numbers on every node.
        at: When, in seconds since the epoch and to half a second or so; None if that is unknown.
        happened: "added", "changed", "moves", "assigned", "waits", "open", "fails", "parked", "removed"; or "missing",
            for entries that are not kept any more.
        cause: Why, in one word.
        by: The node that joined, stopped or died, or that was asked for it; None if there is none.
        node, token: The holder and its fencing token; None without a holder.
        detail: The error, or the reason of a pause or a quarantine; or "".
        text: All this in words.
    """

    number: int
    at: float | None
    id: str
    happened: str
    cause: str
    by: str | None
    node: str | None
    token: int | None
    detail: str
    text: str


class Explanation(TypedDict):
    """
    Why a resource is where it is, and why it is not open.

    Attributes:
        since: When its holder got it, in seconds since the epoch; None without a holder, or if that is unknown.
        here: Why that node holds it, in words; or "".
        because: Why it is not open, in words; "" if it is.
        remedy: What would change that, in words; or "".
    """

    id: str
    state: str
    holder: str | None
    since: float | None
    here: str
    because: str
    remedy: str
