"""
`status_of`: a node's view of its cluster, as JSON values.
"""

from __future__ import annotations

from pydrm.config.config import Config
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.state import State
from pydrm.core.suspects import suspicion
from pydrm.handlers.delivery.counters import Counts
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.views.quorum import missing_votes
from pydrm.manager.views.rows import node_rows, recovery_problem, resource_counts
from pydrm.manager.views.unmet_constraints import unkept_wishes
from pydrm.results import ClusterStatus


def status_of(config: Config, node: RunningNode | None, counts: Counts, *, now: float) -> ClusterStatus:
    """
    Return the values of `ResourceManager.status`.

    Args:
        node: The run of the node that goes on, or the last one; None before the first.
        counts: The messages that the app did not get, since the node started.
        now: The time on the node's clock, in seconds.
    """
    status: ClusterStatus = {
        "node": config.node,
        "cluster": config.cluster,
        "leader": None,
        "term": 0,
        "applied": 0,
        "has_majority": False,
        "voters": [],
        "tolerated_voter_failures": 0,
        "nodes": [],
        "resources": resource_counts(State()),
        "digest": f"{0:032x}",
        "protocol": {"in_force": 0, "newest": PROTOCOL, "waits_for": ""},
        "lease": {"valid": False, "incarnation": 0},
        "messages": {
            "callback_failures": counts.callback_failures,
            "dropped_messages": counts.dropped_messages,
            "overflowed_messages": counts.overflowed_messages,
            "undecodable_messages": counts.undecodable_messages,
            "cut_off_entries": counts.cut_off_entries,
        },
        "problem": "this node does not run",
    }
    if node is None:
        return status
    state, engine = node.engine.state, node.engine.status()
    own_problem = engine.problem if node.agent.incarnation and engine.has_majority else node.waits_for
    has_lease = node.lease.valid(now)
    problems = [
        own_problem,
        recovery_problem(state, engine.leader),
        str(suspicion(state) or ""),
        *(missing_votes(state).values() if has_lease else ()),
        unkept_wishes(state),
    ]
    status.update(
        {
            "leader": engine.leader,
            "term": engine.term,
            "applied": engine.applied,
            "has_majority": engine.has_majority,
            "voters": list(engine.voters),
            "tolerated_voter_failures": node.quorum.tolerated_failures,
            "nodes": node_rows(state, engine.voters or config.peers or [config.node]),
            "resources": resource_counts(state, fenced="" if has_lease else config.node),
            "digest": f"{engine.digest:032x}",
            "protocol": {
                "in_force": state.settings.protocol if state.settings is not None else 0,
                "newest": PROTOCOL,
                "waits_for": node.supervisor.upgrade_wait.waits_for,
            },
            "lease": {"valid": has_lease, "incarnation": node.lease.incarnation},
            "problem": "; ".join(filter(None, problems)),
        }
    )
    return status
