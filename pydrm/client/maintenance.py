"""`Planned`: the methods of `Client` for changes that an operator has planned, such as a deploy."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.client.ids import id_of
from pydrm.errors import Unavailable
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.core.state.records.resource import Resource
    from pydrm.results import LeftRow, Plan


# A node is asked again and again, so that another one can answer if it dies meanwhile.
_LOOK_AGAIN_S = 0.2
_ASK_S = 2.0

# A node needs a second to list 100,000 resources, and has to hand them over meanwhile.
_LISTING_PART_MAX = 0.2


class Planned:
    _nodes: Nodes

    def cordon(self, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Have a node get nothing new until `uncordon`, also after restarts. It keeps its resources. Safe to repeat.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be cordoned; repeat the call.
        """
        self._nodes.post("/v1/nodes/cordon", {"name": node}, timeout)

    def uncordon(self, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Let a node get resources again. Safe to repeat.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The cordon may still end; repeat the call.
        """
        self._nodes.post("/v1/nodes/uncordon", {"name": node}, timeout)

    def drain(
        self,
        node: str,
        *,
        timeout: Timeout = OF_CLIENT,
        on_progress: Callable[[int], object] | None = None,
    ) -> list[LeftRow]:
        """
        Cordon a node, and have it hand over its resources, while its process goes on. Safe to repeat.

        Return when it holds nothing, when nothing more can be moved, or when *timeout* is over.

        Args:
            on_progress: Is called now and then with the number of resources that the node still holds.

        Returns:
            The resources that the node still holds, and why.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be drained; repeat the call.
        """
        deadline_s = time.monotonic() + self._nodes.seconds_of(timeout)
        left = self._begin_drain(node, deadline_s)
        pause_s = _LOOK_AGAIN_S
        while any(row["goes_on"] for row in left) and time.monotonic() < deadline_s:
            if on_progress is not None:
                on_progress(len(left))
            time.sleep(min(pause_s, max(deadline_s - time.monotonic(), 0.0)))
            asked_at_s = time.monotonic()
            left = self.left_at(node)
            pause_s = max(_LOOK_AGAIN_S, (time.monotonic() - asked_at_s) / _LISTING_PART_MAX)
        return left

    def _begin_drain(self, node: str, deadline_s: float) -> list[LeftRow]:
        while True:
            left_s = deadline_s - time.monotonic()
            try:
                answer = self._nodes.post("/v1/nodes/drain", {"name": node}, min(left_s, _ASK_S))
            except Unavailable as error:
                if error.unsent or left_s <= _ASK_S:
                    raise
            else:
                left: list[LeftRow] = answer.value["left"]
                return left

    def left_at(self, node: str) -> list[LeftRow]:
        """Return the resources that a drained node still holds, and why, as the node that is asked knows it."""
        rows: list[LeftRow] = self._nodes.get(f"/v1/nodes/left?{urlencode({'name': node})}")
        return rows

    def move(self, id: str | Resource, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Have a node hold a resource. Safe to repeat.

        Returns when that is decided; the present holder keeps the resource until *node* is ready to open it.

        Raises:
            ClusterRefused: The node may not hold it; `ResourceManager.move` lists the reasons.
            Unavailable: No majority answered in time. The resource may still be moved; repeat the call.
        """
        self._nodes.post("/v1/resources/move", {"id": id_of(id), "node": node}, timeout)

    def plan(self, *, without: str) -> Plan:
        """
        Tell which resources a node hands over when it stops, how long that takes, and whether it is safe now.

        Raises:
            ClusterRefused: There is no such node (reason "not-found").
        """
        plan: Plan = self._nodes.get(f"/v1/plan?{urlencode({'without': without})}")
        return plan

    def balance(self, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Give each node its share of the resources now, and not when no node has joined for `even_after`.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"): then each node gets its share when it joins.
            Unavailable: No majority answered in time. Resources may still be moved; repeat the call.
        """
        self._nodes.post("/v1/balance", {}, timeout)

    def forget_node(self, name: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Drop a node without a vote that has left from the list of nodes. It may come back.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"); or it runs, has a vote, or may still have
                resources open ("invalid").
            Unavailable: No majority answered in time. The node may still be dropped; repeat the call.
        """
        self._nodes.post("/v1/nodes/forget", {"name": name}, timeout, is_done_if="not-found")

    def finish_upgrade(self, *, timeout: Timeout = OF_CLIENT) -> int:
        """
        Put the newest protocol that all nodes can apply in force now, and return its number. Safe to repeat.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"); the error names it.
            Unavailable: No majority answered in time. The protocol may still come into force; repeat the call.
        """
        return int(self._nodes.post("/v1/upgrade/finish", {}, timeout).value["protocol"])
