"""Logs the handed-over messages that the cluster drops, and chooses the node that counts them."""

from pydrm.core.state.changes import Cause, MessagesDropped
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.state import State
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

DROP_REASONS = {
    Cause.UPDATED: "the resource was changed",
    Cause.SUSPENDED: "the resource was paused or quarantined",
    Cause.REMOVED: "the resource was removed",
    Cause.EXPIRED: "no node took them within ten minutes",
    Cause.NO_QUORUM: "the cluster was recovered",
}


def log_drop(node: str, drop: MessagesDropped) -> None:
    """Log *drop*. Every node does, because the one that handed the messages over may be gone."""
    text = "messages that waited for the next holder are lost, because %s; dropped: %d"
    extra = event("callback.abandoned", node=node, resource=drop.resource)
    logger.warning(text, DROP_REASONS[drop.cause], drop.count, extra=extra)


def counts_drops(node: str, state: State) -> bool:
    """Return whether *node* counts the drops. Only one does, because the counters of the nodes are added up."""
    running = [(one.state is not NodeState.ALIVE, name) for name, one in state.nodes.items() if one.is_alive]
    return bool(running) and min(running)[1] == node
