"""
`GuardWatch`: reports the resources that worked until they came to this node, whose default `address_guard` blocks them.

A release without that default still opens them. So in a rolling upgrade they move to an older node and look healthy,
until none is left. The report outlasts that move.

A customer who enters a private URL is not the operator's problem. Such a resource is either newer than this node's
start, or was paused then, or was failing before it came here, or has been open here before its name changed its
address.
"""

from __future__ import annotations

from typing import NamedTuple

from pydrm.agent.handles.hold import Hold
from pydrm.agent.local_node import LocalNode
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

logger = get_logger(__name__)

# How long a resource is reported while it works elsewhere. Its name may also have got a public address again.
REPORTED_S = 3600.0

_NAMED_MAX = 5
_REMEDY = f"If the hosts are yours, set address_guard to their networks or to false, with `add`; {see('secrets')}"


class _Blocked(NamedTuple):
    revision: int
    blocked_at: float


class GuardWatch:
    """Runs on the application's event loop. `problem` may be read from any thread."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._blocked: dict[str, _Blocked] = {}
        self._first_new_revision = 0
        # Nothing tells whether these have ever worked, because a pause ends the record of a failure.
        self._suspended_at_start: frozenset[str] = frozenset()

    def joined(self) -> None:
        """Note which definitions the cluster has, unless this node has joined before."""
        if not self._first_new_revision:
            state = self._node.cluster.state
            self._first_new_revision = state.next_number
            suspended = (record for record in state.records.values() if record.suspension is not None)
            self._suspended_at_start = frozenset(record.definition.id for record in suspended)

    def blocked(self, hold: Hold) -> None:
        """Record that a guard has blocked a resource that wasn't failing, and that *hold* has never opened."""
        resource = hold.resource
        record = self._node.cluster.state.records.get(resource.id)
        has_default_guard = resource.get("address_guard") is None and resource.kind != "webhook"
        if record is None or record.revision >= self._first_new_revision or not has_default_guard:
            return
        if resource.id in self._suspended_at_start:
            return
        if not self._blocked:
            logger.error(
                "the default address_guard blocks %r, which worked before this node started. %s",
                resource.id,
                _REMEDY,
                extra=event("guard.blocked", node=self._node.name, resource=resource.id),
            )
        self._blocked[resource.id] = _Blocked(record.revision, self._node.clock.now())

    @property
    def problem(self) -> str:
        """Names some of the resources and the remedy, or is empty."""
        ids = sorted(id for id, entry in self._blocked.copy().items() if self._is_current(id, entry))
        if not ids:
            return ""
        named = ", ".join(map(repr, ids[:_NAMED_MAX]))
        others = f" and {len(ids) - _NAMED_MAX} more" if len(ids) > _NAMED_MAX else ""
        blocked = f"the default address_guard has blocked {named}{others}"
        return f"{blocked}, which worked before this node started. {_REMEDY}"

    def _is_current(self, id: str, blocked: _Blocked) -> bool:
        state = self._node.cluster.state
        record = state.records.get(id)
        if record is None or record.revision != blocked.revision:
            return False
        return id in state.failing or self._node.clock.now() < blocked.blocked_at + REPORTED_S
