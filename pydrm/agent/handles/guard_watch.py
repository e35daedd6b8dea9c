"""
`GuardWatch`: reports the resources that worked until they came to this node, whose defaults block their address.

The default `address_guard` does that, and so does an admin API without authentication, which the node's own resources
can't reach. A release without these rules still opens them. So in a rolling upgrade they move to an older node and look
healthy, until none is left. The report outlasts that move.

A customer who enters a private URL is not the operator's problem. Such a resource is either newer than this node's
start, or was paused then, or was failing before it came here, or has been open here before its name changed its
address.
"""

from typing import NamedTuple

from pydrm.agent.handles.failure import NOT_PUBLIC, OWN_ADMIN_API
from pydrm.agent.handles.hold import Hold
from pydrm.agent.local_node import LocalNode
from pydrm.core.state.records.resource import Resource
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

logger = get_logger(__name__)

# How long a resource is reported while it works elsewhere. Its name may also have got a public address again.
REPORTED_S = 3600.0

_NAMED_MAX = 5


class _Rule(NamedTuple):
    name: str
    remedy: str


_DEFAULT_GUARD = _Rule(
    "the default address_guard",
    f"If the hosts are yours, set address_guard to their networks or to false, with `add`; {see('secrets')}",
)
_ADMIN_PROTECTION = _Rule(
    "the protection of this node's admin API",
    f"Set admin_token_file, or use probes_bind for probes and metrics; {see('security')}",
)


class _Blocked(NamedTuple):
    rule: _Rule
    revision: int
    blocked_at: float


class GuardWatch:
    """Runs on the application's event loop. `problem` may be read from any thread."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._blocked: dict[str, _Blocked] = {}
        self._logged: set[_Rule] = set()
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

    def blocked(self, hold: Hold, summary: str) -> None:
        """Record the *summary* of a `ForbiddenAddress`. The resource wasn't failing, and *hold* has never opened it."""
        resource = hold.resource
        rule = _blocking_rule(resource, summary)
        if rule is None:
            return
        record = self._node.cluster.state.records.get(resource.id)
        if record is None or record.revision >= self._first_new_revision:
            return
        if resource.id in self._suspended_at_start:
            return
        if rule not in self._logged:
            self._logged.add(rule)
            logger.error(
                "%s blocks %r, which worked before this node started. %s",
                rule.name,
                resource.id,
                rule.remedy,
                extra=event("guard.blocked", node=self._node.name, resource=resource.id),
            )
        self._blocked[resource.id] = _Blocked(rule, record.revision, self._node.clock.now())

    @property
    def problem(self) -> str:
        """Names some of the resources and the remedy, or is empty."""
        return "; ".join(filter(None, map(self._problem_of, (_DEFAULT_GUARD, _ADMIN_PROTECTION))))

    def _problem_of(self, rule: _Rule) -> str:
        blocked = self._blocked.copy()
        ids = sorted(id for id, entry in blocked.items() if entry.rule is rule and self._is_current(id, entry))
        if not ids:
            return ""
        named = ", ".join(map(repr, ids[:_NAMED_MAX]))
        others = f" and {len(ids) - _NAMED_MAX} more" if len(ids) > _NAMED_MAX else ""
        return f"{rule.name} has blocked {named}{others}, which worked before this node started. {rule.remedy}"

    def _is_current(self, id: str, blocked: _Blocked) -> bool:
        state = self._node.cluster.state
        record = state.records.get(id)
        if record is None or record.revision != blocked.revision:
            return False
        return id in state.failing or self._node.clock.now() < blocked.blocked_at + REPORTED_S


def _blocking_rule(resource: Resource, summary: str) -> _Rule | None:
    """Return the rule that caused a failure with *summary*, unless the definition of *resource* has asked for it."""
    if summary == OWN_ADMIN_API:
        return _ADMIN_PROTECTION
    has_default_guard = resource.get("address_guard") is None and resource.kind != "webhook"
    if summary == NOT_PUBLIC and has_default_guard:
        return _DEFAULT_GUARD
    return None
