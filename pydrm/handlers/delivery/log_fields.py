"""
`log_fields`: the fields of each log record about a resource that this node holds.
"""

from __future__ import annotations

from pydrm.agent.handles.hold import Hold


def log_fields(hold: Hold) -> dict[str, object]:
    """Return the resource, token and node of *hold*, for the argument `extra` of a logger."""
    return {"resource": hold.resource.id, "token": hold.token, "node": hold.node}
