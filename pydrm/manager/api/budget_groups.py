"""
`groups_named` and `groups_limited_by`: find the groups that a person means with the name of a budget.

A group may have any name, so the exact name comes first. But resources without the field `budget` are in the group of
their host, such as "api.example.com". A budget for "API.example.com:443" would limit none of them, and a third party
would ban its customer.
"""

from __future__ import annotations

from pydrm.config.budget_limits import host_in
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.state.records.budgets import CONNECTIONS_MAX, Budget
from pydrm.core.state.state import State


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
