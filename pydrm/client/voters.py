"""`Voters`: lists the nodes that vote, and changes them one at a time."""

from __future__ import annotations

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.text.timeouts import Timeout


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
