"""
Pure functions that decide from `Hello` frames which nodes may connect and when a cluster is formed.

    Rule 1.  Both nodes send a Hello first, and each decides for itself whether it accepts the other.
    Rule 2.  A node supports the wire formats from `WIRE_FORMAT_OLDEST` to `WIRE_FORMAT`. Two nodes use the highest that
             both support. The content of the state has a version of its own, see `core.decide.protocol`.
    Rule 3.  Cluster and replica ids must match. A voter that has lost its data is rejected. Of two Hellos, the one with
             the newer voter list takes precedence.
    Rule 4.  A cluster is formed when all listed voters are linked, unformed, and have equal lists. Each of them derives
             the same cluster id from the same replica ids, so no node has to decide for the others.
    Rule 5.  An unformed node that connects to a formed cluster joins it. It is a voter if the cluster lists its replica
             id: in that case it was merely slow to form and has never voted, so it has forgotten nothing. Otherwise it
             is a non-voting node until a command promotes it.
"""

from collections.abc import Iterable, Mapping
from hashlib import blake2b

import msgspec

from pydrm.engine.links.frames import Hello
from pydrm.engine.links.link_problems import Problem
from pydrm.text.doc_pages import see

WIRE_FORMAT = 1
WIRE_FORMAT_OLDEST = 1


class Formation(msgspec.Struct, frozen=True):
    """The id and the members of a formed cluster, and the ids of the clusters that it has replaced."""

    cluster_id: str
    members: dict[str, str]
    replaces: tuple[str, ...] = ()


def rejection_reason(mine: Hello, theirs: Hello, newest_boot: tuple[int, str] | None) -> Problem | None:
    """
    Return the reason for rejecting the sender of *theirs*, or None to accept it.

    *newest_boot* is the newest (boot, nonce) that was seen of that replica, if any. An emptied directory is another
    replica, and begins at boot 1.
    """
    if mismatch := _mismatch(mine, theirs):
        return Problem(mismatch)
    return _lost_state(mine, theirs) or _old_incarnation(theirs, newest_boot)


def _mismatch(mine: Hello, theirs: Hello) -> str:
    if common_format(mine, theirs) is None:
        return _no_common_format(mine, theirs)
    if theirs.cluster != mine.cluster:
        return f"it belongs to cluster {theirs.cluster!r}, this node to {mine.cluster!r}"
    if theirs.node == mine.node:
        return f"it has the same name as this node, {theirs.node!r}; node names must be unique"
    if theirs.cluster_id and mine.cluster_id and theirs.cluster_id != mine.cluster_id:
        remedy = "stop all nodes of the other"
        if not mine.voters_wanted:
            remedy += (
                ". Unless they belong to a drill or another environment, move their data directories aside, and start "
                "them with the peers of the cluster that you keep"
            )
        return (
            f"it was formed as {theirs.cluster_id}, this node as {mine.cluster_id}: another cluster of the same name. "
            f"Both may hold the same resources. Keep one: {remedy}"
        )
    return _unformed_mismatch(mine, theirs)


def common_format(one: Hello, other: Hello) -> int | None:
    """Return the highest wire format that both nodes support, or None."""
    highest = min(one.version, other.version)
    return highest if highest >= max(_oldest(one), _oldest(other)) else None


def _no_common_format(mine: Hello, theirs: Hello) -> str:
    # The same text on both nodes, so that one log is enough to know which node to update.
    older, newer = sorted((mine, theirs), key=lambda hello: (hello.version, hello.node))
    return (
        f"{older.node} speaks {_formats(older)} and {newer.node} {_formats(newer)}: start {older.node} with a pydrm "
        f"that speaks wire format {_oldest(newer)}"
    )


def _oldest(hello: Hello) -> int:
    return hello.oldest_version or hello.version


def _formats(hello: Hello) -> str:
    oldest = _oldest(hello)
    return f"wire format {oldest}" if oldest == hello.version else f"wire formats {oldest} to {hello.version}"


def _unformed_mismatch(mine: Hello, theirs: Hello) -> str:
    if mine.cluster_id or theirs.cluster_id or "worker" in (mine.role, theirs.role):
        return ""
    if theirs.node not in mine.voters:
        return f"{theirs.node!r} is not among the peers of this node, {', '.join(mine.voters)}"
    if theirs.voters != mine.voters:
        return f"it lists the peers {', '.join(theirs.voters)}, this node {', '.join(mine.voters)}"
    return ""


def _lost_state(mine: Hello, theirs: Hello) -> Problem | None:
    newer = max((mine, theirs), key=lambda hello: (bool(hello.cluster_id), hello.members_revision))
    bound = dict(newer.members)
    for hello in (mine, theirs):
        if hello.node in bound and bound[hello.node] != hello.replica_id:
            return Problem(
                f"{hello.node}'s data directory is not the one that the cluster knows (replica {hello.replica_id}, "
                f"known is {bound[hello.node]}); it may have forgotten votes, and so has any old copy. Start the node "
                "with the directory that it last used",
                if_quorum=f"you can instead run on one of them: pydrm nodes replace {hello.node}",
                isolates=hello.node == mine.node,
            )
    return None


def _old_incarnation(theirs: Hello, newest_boot: tuple[int, str] | None) -> Problem | None:
    if newest_boot is None or (theirs.boot, theirs.nonce) == newest_boot or theirs.boot > newest_boot[0]:
        return None
    return Problem(
        f"it is an old incarnation of {theirs.node} (boot {theirs.boot}; already saw boot {newest_boot[0]}). If a copy "
        "of the cluster was started, as for a drill or staging, stop it, and restart all nodes if this continues"
    )


def release_problem(peers: Iterable[Hello]) -> str:
    """
    Name those of the connected *peers* whose release is too old for a rolling upgrade, or return "".

    They aren't rejected, because that could cost the cluster its quorum in the middle of a deploy.
    """
    names = sorted(hello.node for hello in peers if hello.replaces is None)
    if not names:
        return ""
    return (
        f"the pydrm of {', '.join(names)} is older than 0.11.0, and can't safely run beside this one. Upgrade those "
        f"nodes now, or roll this node back and upgrade all nodes to 0.12.0 first; {see('upgrading')}"
    )


def formation(mine: Hello, hellos: Mapping[str, Hello]) -> Formation | None:
    """Return the cluster that this unformed node belongs to, based on its peers' Hellos; None if not known yet."""
    formed = [hello for hello in hellos.values() if hello.cluster_id]
    if formed:
        newest = max(formed, key=lambda hello: (hello.members_revision, hello.node))
        members = dict(newest.members)
        if members.get(mine.node, mine.replica_id) != mine.replica_id:
            return None  # a voter that has lost its data, and so forgotten its votes
        # A later recovery may start from this node, and must still stop the voters of every former cluster.
        replaces = max((hello.replaces or () for hello in formed if hello.cluster_id == newest.cluster_id), key=len)
        return Formation(newest.cluster_id, members, replaces)
    if mine.role == "worker":
        return None
    others = [name for name in mine.voters if name != mine.node]
    if any(
        name not in hellos or hellos[name].role == "worker" or hellos[name].voters != mine.voters for name in others
    ):
        return None
    members = {name: hellos[name].replica_id for name in others} | {mine.node: mine.replica_id}
    members = dict(sorted(members.items()))
    bound = repr((mine.cluster, sorted(members.items()))).encode()
    return Formation(f"{mine.cluster}-{blake2b(bound, digest_size=8).hexdigest()}", members)
