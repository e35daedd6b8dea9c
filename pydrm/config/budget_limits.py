"""
Validation of the budget limits given by an application or a configuration file.
"""

from collections.abc import Mapping
from sys import float_info
from urllib.parse import urlsplit

from pydrm.core.commands.budgets import SetBudget
from pydrm.core.decide.budgets import GROUP_CHARACTERS_MAX
from pydrm.errors import ConfigurationError
from pydrm.text.parsing import whole

LIMITS = ("connects_per_second", "connections", "requests_per_second", "sessions_per_day", "connections_per_node")

_LIMIT_MAX = 1_000_000


def budget_of(group: object, limits: Mapping[str, object], *, prefix: str = "") -> SetBudget:
    """
    Return the command that sets *limits* for *group*; a limit that is None is not set.

    Args:
        prefix: Prepended to field names in error messages.

    Raises:
        ConfigurationError: A limit is unknown or out of range, or none is set.
    """
    name = checked_group(group, f"{prefix}group")
    for limit in limits:
        if limit not in LIMITS:
            raise ConfigurationError(f"is unknown; valid limits: {', '.join(LIMITS)}", field=prefix + limit)
    if all(limits.get(limit) is None for limit in LIMITS):
        raise ConfigurationError(
            f"a budget needs at least one limit: {', '.join(LIMITS)}", field=f"{prefix}{LIMITS[0]}"
        )
    return SetBudget(
        name,
        connects_per_s=_rate(limits, "connects_per_second", prefix),
        connections=_number(limits, "connections", prefix),
        requests_per_s=_rate(limits, "requests_per_second", prefix),
        sessions_per_day=_number(limits, "sessions_per_day", prefix),
        connections_per_node=_number(limits, "connections_per_node", prefix),
    )


def limits_of(budget: SetBudget) -> dict[str, float]:
    """Return the limits that *budget* sets, by name, in the form that `budget_of` accepts."""
    values = (
        budget.connects_per_s,
        budget.connections,
        budget.requests_per_s,
        budget.sessions_per_day,
        budget.connections_per_node,
    )
    return {limit: value for limit, value in zip(LIMITS, values, strict=True) if value}


def checked_group(value: object, field: str) -> str:
    """
    Validate and return a group name, which may be a host name or any other string.

    Raises:
        ConfigurationError: *value* is not a valid group name.
    """
    if not isinstance(value, str) or not 1 <= len(value) <= GROUP_CHARACTERS_MAX or not value.isprintable():
        raise ConfigurationError(
            f"must be 1 to {GROUP_CHARACTERS_MAX} characters without control characters, not {value!r}", field=field
        )
    return value


def host_in(name: str) -> str:
    """
    Return the host in *name*, normalized like the default group of a URL, or "" if there is none.

    *name* may be a URL, host:port or an upper-case host. A word without a dot is treated as an ordinary name.
    """
    text = name.strip()
    try:
        parts = urlsplit(text if "://" in text else f"//{text}")
        host, port = (parts.hostname or "").removesuffix("."), parts.port
    except ValueError:
        return ""
    has_form = "://" in text or port is not None or "." in host or ":" in host or host == "localhost"
    return host if has_form and host.isprintable() and " " not in host else ""


def _rate(limits: Mapping[str, object], name: str, prefix: str) -> float:
    value = limits.get(name)
    if value is None:
        return 0.0
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 < value <= float_info.max:
        raise ConfigurationError(f"must be a number above 0, not {value!r}", field=prefix + name)
    return float(min(value, _LIMIT_MAX))


def _number(limits: Mapping[str, object], name: str, prefix: str) -> int:
    value = whole(limits.get(name))
    if value is None:
        return 0
    if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= _LIMIT_MAX:
        raise ConfigurationError(f"must be a whole number from 1 to {_LIMIT_MAX}, not {value!r}", field=prefix + name)
    return value
