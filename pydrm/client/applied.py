"""`Applied`: adds and removes resources for `pydrm apply`, which has to know later which of them it has added."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.client.ids import PART_IDS_MAX, id_of
from pydrm.errors import ClusterRefused
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.core.state.records.resource import Resource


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
