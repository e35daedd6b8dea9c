"""`Budgets`: sets, removes and lists the limits that all nodes together keep towards third parties."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.errors import ClusterRefused
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.results import BudgetRow


class Budgets:
    """The type of `Client.budgets`. The methods are those of `ResourceManager.budgets`."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def set(
        self,
        group: str,
        *,
        connects_per_second: float | None = None,
        connections: int | None = None,
        requests_per_second: float | None = None,
        sessions_per_day: int | None = None,
        connections_per_node: int | None = None,
        timeout: Timeout = OF_CLIENT,
    ) -> tuple[str, ...]:
        """
        Set the limits of *group*, which replace all that it had; return the groups that are limited now.

        Raises:
            ConfigurationError: A limit is out of range, or none is given; nothing was changed.
            Unavailable: No majority answered in time. The limits may still take effect; repeat the call.
        """
        limits = {
            "connects_per_second": connects_per_second,
            "connections": connections,
            "requests_per_second": requests_per_second,
            "sessions_per_day": sessions_per_day,
            "connections_per_node": connections_per_node,
        }
        given = {name: limit for name, limit in limits.items() if limit is not None}
        answer = self._nodes.post("/v1/budgets", {"group": group, **given}, timeout)
        # A node of an older version answers with the name only.
        return tuple(answer.value.get("groups", (group,)))

    def remove(self, group: str, *, timeout: Timeout = OF_CLIENT) -> bool:
        """
        Remove all limits of *group*; return whether it had any.

        Raises:
            Unavailable: No majority answered in time. The limits may still be removed; repeat the call.
        """
        return self._changed("/v1/budgets/remove", group, timeout)

    def resume(self, group: str, *, timeout: Timeout = OF_CLIENT) -> bool:
        """
        End the time for which all nodes leave *group* alone; return whether they did.

        Raises:
            Unavailable: No majority answered in time. The time may still be ended; repeat the call.
        """
        return self._changed("/v1/budgets/resume", group, timeout)

    def list(self) -> list[BudgetRow]:
        """Return the groups that have a limit or are held back, as `ResourceManager.budgets.list` does."""
        rows: list[BudgetRow] = self._nodes.get("/v1/budgets")
        return rows

    def _changed(self, path: str, group: str, timeout: Timeout) -> bool:
        """Post *group* to *path*; return False if there was nothing to change."""
        try:
            self._nodes.post(path, {"group": group}, timeout, is_done_if="not-found")
        except ClusterRefused as refused:
            if refused.reason != "not-found":
                raise
            return False
        return True
