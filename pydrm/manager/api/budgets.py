"""
`Budgets`: sets, removes and lists the limits that all nodes together keep towards third parties.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pydrm.config.budget_limits import budget_of, checked_group, host_in
from pydrm.core.commands.budgets import EndHoldback, SetBudget
from pydrm.core.decide.protocol import in_force
from pydrm.core.state.answers import Reason
from pydrm.core.state.records.budgets import CONNECTIONS_MAX, Budget
from pydrm.core.state.state import State
from pydrm.errors import ClusterRefused
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import CallersProposer
from pydrm.results import BudgetRow
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.manager.budgets")


class Budgets:
    """
    The type of `ResourceManager.budgets`. Timeouts are in seconds.

    A budget limits a group of resources. A resource belongs to the group in its field `budget`; without the field, its
    kind chooses the group: the host that the resource connects to. docs/budgets.md tells how each limit is kept.
    """

    _part = "budgets"

    def __init__(self, running: Callable[[], RunningNode], proposer: CallersProposer) -> None:
        self._running = running
        self._proposer = proposer

    @on_node_loop
    async def set(
        self,
        group: str,
        *,
        connects_per_second: float | None = None,
        connections: int | None = None,
        requests_per_second: float | None = None,
        sessions_per_day: int | None = None,
        connections_per_node: int | None = None,
        timeout: Timeout = 10,
    ) -> tuple[str, ...]:
        """
        Set the limits of *group*, for all nodes together. They replace all limits that the group had.

        Connections that are open stay open. *group* may also be a url, host:port or a host in capitals: if no resource
        is in a group of that name, the group of its host is limited.

        Returns:
            The groups that are limited now. They are two if no resource is in either group so far.

        Args:
            connects_per_second: The number of connections that begin in a second.
            connections: The number of connections that are open at the same time.
            requests_per_second: The number of requests, of handlers that call `hold.may_request`.
            sessions_per_day: The number of connections that begin within any 24 hours.
            connections_per_node: The number of connections that each node has open at the same time, for third parties
                that count them by address.

        Raises:
            ConfigurationError: A limit is out of range, or none is given; nothing was changed.
            ClusterRefused: `connections_per_node` needs protocol 2, which is not in force (reason "unsupported").
            Unavailable: No majority answered in time. The limits may still take effect; repeat the call.
        """
        limits = {
            "connects_per_second": connects_per_second,
            "connections": connections,
            "requests_per_second": requests_per_second,
            "sessions_per_day": sessions_per_day,
            "connections_per_node": connections_per_node,
        }
        budget = budget_of(group, limits)
        state = self._running().engine.state
        if budget.connections_per_node and not in_force(state.settings, 2):
            message = "connections_per_node needs protocol 2; to have it now: pydrm upgrade finish"
            raise ClusterRefused(message, reason="unsupported")
        groups = groups_named(group, state)
        for name in groups:
            await self._proposer.propose(replace(budget, group=name), seconds_of(timeout))
        log_groups(group, groups, self._running().engine.state)
        return groups

    @on_node_loop
    async def remove(self, group: str, *, timeout: Timeout = 10) -> bool:
        """
        Remove all limits of *group*; return whether it had any. If the group is held back, it stays so: see `resume`.

        *group* may be written as for `set`.

        Raises:
            Unavailable: No majority answered in time. The limits may still be removed; repeat the call.
        """
        group = checked_group(group, "group")
        groups = groups_limited_by(group, self._running().engine.state)
        done = [await self._proposer.propose(SetBudget(name), seconds_of(timeout)) for name in groups]
        return any(answer.updated for answer in done)

    @on_node_loop
    async def resume(self, group: str, *, timeout: Timeout = 10) -> bool:
        """
        End the time for which all nodes leave *group* alone; return whether they did.

        For a third party that lets you in again, or has named a wrong time. *group* is its name in `list`. Resources
        that it has refused themselves still wait: pause and resume them.

        Raises:
            Unavailable: No majority answered in time. The time may still be ended; repeat the call.
        """
        budget = self._running().engine.state.budgets.get(checked_group(group, "group"))
        for holdback in budget.holdbacks if budget is not None else ():
            try:
                await self._proposer.propose(EndHoldback(group, holdback.number), seconds_of(timeout))
            except ClusterRefused as refused:
                # It was over by then.
                if refused.reason != Reason.STALE.value:
                    raise
        return budget is not None and bool(budget.holdbacks)

    @forward_to_node
    def list(self) -> list[BudgetRow]:
        """Return the groups that have a limit or are held back, sorted by name, as this node knows them."""
        state = self._running().engine.state
        return [_row(group, budget, state) for group, budget in sorted(dict(state.budgets).items())]


def log_groups(name: str, groups: Sequence[str], state: State) -> None:
    """Log which *groups* a budget for *name* limits, if that is not what its name says, or if no resource is in it."""
    if name not in groups:
        logger.warning(
            "no resource is in the group %r: the budget limits the host in it, %r",
            name,
            groups[0],
            extra=event("budget.other_group"),
        )
    elif not any(is_used(group, state) for group in groups):
        logger.info(
            "no resource is in the group %s so far: its budget limits nothing",
            " or ".join(map(repr, groups)),
            extra=event("budget.unused"),
        )


def _row(group: str, budget: Budget, state: State) -> BudgetRow:
    holdback = max(budget.holdbacks, key=lambda holdback: holdback.duration_ms, default=None)
    return {
        "group": group,
        "connects_per_second": budget.connects_per_s or None,
        "connections": budget.connections if 0 < budget.connections < CONNECTIONS_MAX else None,
        "requests_per_second": budget.requests_per_s or None,
        "sessions_per_day": budget.sessions_per_day or None,
        "connections_per_node": state.per_node.get(group),
        "resources": sum(list(state.index.groups.get(group, {}).values())),
        "connected": state.index.permits.get(group, 0),
        "sessions": sum(budget.sessions),
        "held_back": {"seconds": holdback.duration_ms / 1000, "reason": holdback.reason} if holdback else None,
    }


def groups_named(name: str, state: State) -> tuple[str, ...]:
    """
    Return the groups that a budget for *name* limits: *name*, or the host in it if only that group has resources.

    Both, if neither has resources yet: these may come into either.
    """
    host = host_in(name)
    if host in ("", name) or is_used(name, state):
        return (name,)
    return (host,) if is_used(host, state) else (name, host)


def groups_limited_by(name: str, state: State) -> tuple[str, ...]:
    """Return the groups whose limits a budget for *name* has set."""
    exact, host = state.budgets.get(name), host_in(name)
    if exact is None or not exact.limits:  # it may only be held back
        return groups_named(name, state)
    other = state.budgets.get(host) if host != name and not is_used(name, state) else None
    return (name, host) if has_limits_of(exact, other) else (name,)


def has_limits_of(one: Budget | SetBudget, other: Budget | None) -> bool:
    """Return whether *other* is a budget with the limits of *one*."""
    return other is not None and _limits(one) == _limits(other)


def is_used(group: str, state: State) -> bool:
    """Return whether any resource is in *group*, held or not."""
    return group in state.index.groups or any(
        record.definition.group == group for record in list(state.records.values())
    )


def _limits(budget: Budget | SetBudget) -> tuple[float, ...]:
    # With a limit for each node alone, the cluster counts connections up to this number.
    connections = budget.connections if budget.connections < CONNECTIONS_MAX else 0
    return (budget.connects_per_s, connections, budget.requests_per_s, budget.sessions_per_day)
