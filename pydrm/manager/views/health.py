"""`health_of`: whether the process of a node has to be replaced, and whether it is to get requests."""

from __future__ import annotations

from pydrm.manager.lifecycle.node import RunningNode
from pydrm.monitoring.probes import Health


def health_of(node: RunningNode | None, start_failure: BaseException | None, *, process_stops: bool) -> Health:
    """
    Return the health of a node for its probes.

    Args:
        node: The run of the node that goes on, or the last one; None before the first.
        start_failure: Why the last start has failed, if it has.
        process_stops: Whether the process was asked to stop.
    """
    failure = node.failure if node is not None and node.failure is not None else start_failure
    return Health(failure=f"the node has ended: {failure}" if failure else "", unready=_unready(node, process_stops))


def _unready(node: RunningNode | None, process_stops: bool) -> str:
    if node is None:
        return "the node was never started: a web server starts it by `drm.lifespan` of its outermost app"
    if process_stops or node.is_leaving:
        return "the node stops, or has stopped"
    return "" if node.has_joined else f"the node is joining: {node.waits_for}"
