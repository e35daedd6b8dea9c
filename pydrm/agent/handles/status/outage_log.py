"""
`OutageLog`: keeps the logs readable while thousands of attempts fail, on handles that every move replaces.

    Rule 1.  A failure is worth a warning if its resource has not failed in that way on this node since it last worked.
    Rule 2.  Of the resources that fail in one way at one third party, only `NAMED_MAX` get one between two counts.
    Rule 3.  The failing resources are counted after `FIRST_COUNT_S`, and then every `COUNT_INTERVAL_S`.
    Rule 4.  The end of an outage is logged, unless each of its failures had its own warning. If the outage was
             counted, its end is a warning too, so whoever reads "still failing" also learns when that is over.
"""

import asyncio
import contextvars
import logging
from collections import Counter
from collections.abc import Hashable, Mapping

import attrs

from pydrm.agent.handles.parts.traits import traits_of
from pydrm.agent.local_node import LocalNode
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.failures import Scope
from pydrm.system.log import event, get_logger
from pydrm.text.plural import counted

logger = get_logger(__name__)

NAMED_MAX = 10
FIRST_COUNT_S = 60.0
COUNT_INTERVAL_S = 600.0

_CHECK_S = 5.0
_LISTED_MAX = 3
# An application may put changing text into its causes.
_WAYS_MAX = 10


@attrs.define
class _Outage:
    """
    Attributes:
        resources: The ways in which each resource has failed.
        warnings: The number of warnings since the last count, for each way.
        unlogged: The number of failures without a warning.
        is_counted: Whether a count has included it.
    """

    resources: dict[str, tuple[Hashable, ...]] = attrs.Factory(dict)
    warnings: Counter[Hashable] = attrs.Factory(Counter)
    unlogged: int = 0
    is_counted: bool = False


class OutageLog:
    """Runs on the application's event loop."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._outages: dict[str, _Outage] = {}
        # The resources that have failed since the last check. The cluster may not know that yet.
        self._recent: set[str] = set()
        self._attempts = 0
        self._count_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def failed(self, resource: str, third_party: str, way: Hashable, *, has_worked: bool) -> bool:
        """Record a failed attempt, and return whether it is worth a warning. *way* is equal for similar failures."""
        if self._timer is None:
            self._attempts, self._count_at = 0, self._node.clock.now() + FIRST_COUNT_S
            self._check_later()
        self._attempts += 1
        self._recent.add(resource)
        outage = self._outages.get(third_party) or self._outages.setdefault(third_party, _Outage())
        ways = () if has_worked else outage.resources.get(resource, ())
        if way not in ways and len(ways) < _WAYS_MAX:
            outage.resources[resource] = (*ways, way)
            outage.warnings[way] += 1
            if outage.warnings[way] <= NAMED_MAX:
                return True
            self._count_at = min(self._count_at, self._node.clock.now() + FIRST_COUNT_S)
        outage.unlogged += 1
        return False

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _check_later(self) -> None:
        # The records are not about the resource whose task has started the timer.
        self._timer = asyncio.get_running_loop().call_later(_CHECK_S, self._check, context=contextvars.Context())

    def _check(self) -> None:
        for outage in self._outages.values():
            outage.resources = {one: ways for one, ways in outage.resources.items() if self._is_failing(one)}
        ended = [(name, self._outages.pop(name)) for name, one in list(self._outages.items()) if not one.resources]
        # A line names only a few, so a brief outage must not take the place of one that was counted.
        self._log_end(logging.WARNING, {name: one.unlogged for name, one in ended if one.is_counted})
        self._log_end(logging.INFO, {name: one.unlogged for name, one in ended if one.unlogged and not one.is_counted})
        self._recent.clear()
        self._timer = None
        if self._outages:
            self._check_later()
            if self._node.clock.now() >= self._count_at:
                self._count()

    def _log_end(self, level: int, unlogged: Mapping[str, int]) -> None:
        if unlogged:
            extra = event("outage.ended", node=self._node.name)
            logger.log(level, "no longer failing: %s", _listed(unlogged, "unlogged failure"), extra=extra)

    def _count(self) -> None:
        failing = {name: len(outage.resources) for name, outage in self._outages.items()}
        # There are none if the resources have moved, or wait for a long time.
        attempts = f"; {counted(self._attempts, 'failed attempt')} on this node since the last count"
        logger.warning(
            "still failing: %s%s",
            _listed(failing, "resource"),
            attempts if self._attempts else "",
            extra=event("outage.continues", node=self._node.name, count=sum(failing.values())),
        )
        self._attempts, self._count_at = 0, self._node.clock.now() + COUNT_INTERVAL_S
        for outage in self._outages.values():
            outage.is_counted = True
            outage.warnings.clear()

    def _is_failing(self, resource: str) -> bool:
        state = self._node.cluster.state
        if resource in state.quarantined or resource in self._recent:
            return True
        if (failing := state.failing.get(resource)) is not None:
            # A source that only skips entries or withholds removals has fetched its list, so its server is back.
            record = state.records.get(resource)
            is_source = record is not None and traits_of(record.definition.kind).is_source
            return not (is_source and failing.scope is Scope.CALLBACK)
        # Before protocol 5, the cluster has no record of the failure itself.
        if (assignment := state.assignments.get((resource, 0))) is None or assignment.phase is Phase.SUSPENDED:
            return False
        return assignment.holder is None or assignment.holder.condition is not Condition.OPEN


def _listed(counts: Mapping[str, int], noun: str) -> str:
    """Name the third parties with the highest *counts*."""
    highest = Counter(counts).most_common(_LISTED_MAX)
    text = ", ".join(f"{name} ({counted(count, noun)})" if count else name for name, count in highest)
    return text if len(counts) <= _LISTED_MAX else f"{text} and {len(counts) - _LISTED_MAX} more"
