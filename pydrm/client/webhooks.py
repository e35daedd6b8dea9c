"""`Webhooks`: lists the deliveries that have failed for good, and has them tried again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING
from urllib.parse import quote

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.results import FailedDelivery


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
