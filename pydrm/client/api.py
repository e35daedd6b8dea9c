"""`Applied`: adds and removes resources for `pydrm apply`, which has to know later which of them it has added."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING
from urllib.parse import quote

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.errors import ClusterRefused, ConfigurationError
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.core.state.records.resource import Resource
    from pydrm.results import BudgetRow, FailedDelivery, SharedSettings

# How many ids one request has.
PART_IDS_MAX = 2000


class Applied:
    """The type of `Client.applied`. The methods are those of `ResourceManager.applied`."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def add(
        self,
        *resources: Resource | Iterable[Resource],
        timeout: Timeout = OF_CLIENT,
        on_progress: Callable[[str, int], object] | None = None,
    ) -> None:
        """Add *resources*, or replace their definitions. The arguments and the errors are those of `Client.add`."""
        from pydrm.client.bulk_add import add_in_parts

        add_in_parts(self._nodes, resources, timeout, on_progress, path="/v1/applied")

    def remove(self, *ids: str | Resource, timeout: Timeout = OF_CLIENT) -> list[str]:
        """Remove those resources among *ids* that `pydrm apply --prune` may remove; return their ids."""
        removed: list[str] = []
        for start in range(0, len(ids), PART_IDS_MAX):
            part = [id_of(id) for id in ids[start : start + PART_IDS_MAX]]
            removed += self._nodes.post("/v1/applied/remove", {"ids": part}, timeout).value["ids"]
        return removed

    def configured(self) -> list[str]:
        """Return the ids of the resources that nodes added from their configuration, and nobody else since."""
        try:
            ids: list[str] = self._nodes.get("/v1/applied/configured")["ids"]
        except ClusterRefused as refused:
            # A node of version 0.1.0 has no such route, and its cluster does not record them.
            if refused.reason != "not-found":
                raise
            return []
        return ids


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


class Settings:
    """The type of `Client.settings`. The methods are those of `ResourceManager.settings`."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def get(self) -> SharedSettings:
        """Return the settings by name. Times are in seconds."""
        settings: SharedSettings = self._nodes.get("/v1/settings")
        return settings

    def set(self, *, lease_ttl: float | timedelta | str, timeout: Timeout = OF_CLIENT) -> None:
        """
        Change settings. No resource is closed or moved for it. Safe to repeat.

        Raises:
            ConfigurationError: A value is out of range; nothing was changed.
            ClusterRefused: A node is too old (reason "unsupported"); see `Client.finish_upgrade`.
            Unavailable: No majority answered in time. The settings may still change; repeat the call.
        """
        value = lease_ttl.total_seconds() if isinstance(lease_ttl, timedelta) else lease_ttl
        self._nodes.post("/v1/settings", {"lease_ttl": value}, timeout)


class Voters:
    """
    The type of `Client.voters`. The methods are those of `ResourceManager.voters`.

    They are safe to repeat, and raise:
        ClusterRefused: The node cannot get or lose a vote now; `.reason` tells why.
        Unavailable: No majority answered in time, or the node is not ready: repeat the call.
    """

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def names(self) -> list[str]:
        """Return the names of the voters, sorted."""
        return sorted(self._nodes.get("/v1/status")["voters"])

    def add(self, name: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """Give the running node *name* a vote."""
        self._nodes.post("/v1/voters/add", {"name": name}, timeout)

    def remove(self, name: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """Take the vote of the node *name* away. If the node runs, it goes on without a vote."""
        self._nodes.post("/v1/voters/remove", {"name": name}, timeout, is_done_if="not-found")

    def replace(self, name: str, *, timeout: Timeout = 60) -> None:
        """Give a node that lost its data directory a new vote under its old name."""
        self._nodes.post("/v1/voters/replace", {"name": name}, timeout)


class Webhooks:
    """The type of `Client.webhooks`. The methods are those of `ResourceManager.webhooks`."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def failed(self, resource: str | None = None) -> list[FailedDelivery]:
        """Return the failed deliveries of the webhook *resource*, or of all; the newest is the last."""
        from pydrm.results import FailedDelivery

        query = f"?resource={quote(resource, safe='')}" if resource is not None else ""
        return [FailedDelivery(**row) for row in self._nodes.get(f"/v1/webhooks/failed{query}")]

    def replay(
        self, resource: str | None = None, *, event_ids: Sequence[str] | None = None, timeout: Timeout = OF_CLIENT
    ) -> int:
        """
        Try the failed deliveries of the webhook *resource* again, or of all; return their number.

        Args:
            event_ids: Try only the deliveries of these events.

        Raises:
            Unavailable: No majority answered in time. Some deliveries may be tried; repeat the call.
        """
        asked = {"resource": resource, "event_ids": None if event_ids is None else list(event_ids)}
        answer = self._nodes.post("/v1/webhooks/replay", asked, timeout, may_repeat=False)
        return int(answer.value["replayed"])


def id_of(value: object) -> str:
    """Return *value* if it can be the id of a resource; the id of a `Resource`. Raises ConfigurationError."""
    id = getattr(value, "id", value)
    try:
        if isinstance(id, str) and id.encode():
            return id
    except UnicodeEncodeError:
        # A word of a command line that is not UTF-8.
        pass
    raise ConfigurationError(f"must be the id of a resource, not {value!r}", field="id")
