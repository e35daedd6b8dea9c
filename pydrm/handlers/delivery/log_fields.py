"""
Structured fields for log records about a resource held by this node.
"""

from __future__ import annotations

from pydrm.agent.handles.hold import Hold


def log_fields(hold: Hold) -> dict[str, object]:
    """Return the resource, fencing token and node of *hold*, for a logger's `extra` argument."""
    return {"resource": hold.resource.id, "token": hold.token, "node": hold.node}
