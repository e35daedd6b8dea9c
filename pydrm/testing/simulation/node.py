"""A simulated machine and its current or most recent process."""

from collections.abc import Callable
from typing import Any

import attrs

from pydrm.core import invariants
from pydrm.core.state.state import State
from pydrm.engine.replica import Replica
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.host import SimHost

__all__ = ["SimulatedNode", "Version"]


@attrs.frozen
class Version:
    """
    The version of pydrm that a node runs: this one, or a patched copy under another name.

    Attributes:
        manager_class: Its `ResourceManager`.
        check: Its `invariants.check`.
    """

    manager_class: Callable[..., ResourceManager] = ResourceManager
    check: Callable[[State], list[str]] = invariants.check


@attrs.define(eq=False)
class SimulatedNode:
    """
    A node of a simulated cluster.

    Attributes:
        version: The version that its most recent process ran, and that its next process will run.
        failure: The error that terminated its last process, if any.
        is_out: Whether its disk was replaced after the cluster was formed, so that it lost its record of votes. The
            node must not vote until a command has replaced it as a voter.
        asked: The number of requests pending in its process.
        is_old_copy: Whether its disk was restored from a backup.
        settings: Node-specific settings for its next process, such as labels.
        lacks_kind: Whether its next process omits the kind "rare".
    """

    name: str
    host: SimHost
    version: Version = Version()
    manager: ResourceManager | None = None
    failure: BaseException | None = None
    is_out: bool = False
    asked: int = 0
    is_old_copy: bool = False
    settings: dict[str, Any] = attrs.Factory(dict)
    lacks_kind: bool = False
    _voter_changes: int = attrs.field(default=0, init=False)  # the number in progress in its process

    @property
    def state(self) -> State | None:
        """The node's replicated state, or None if the node is not running or its engine has failed."""
        node = self._node
        # A failed engine may have stopped in the middle of an entry, so the index of its state is unknown.
        works = node is not None and node.engine._failure is None
        return node.engine.state if node is not None and works else None

    @property
    def member_name(self) -> str:
        """Its name in the replicated state. An identical replica adds a suffix to `name`."""
        return getattr(self._node, "name", self.name)

    @property
    def is_stopping(self) -> bool:
        """Whether its process is running, but has begun to stop."""
        node = self._node
        return node is not None and node._stopping.is_set()

    @property
    def applied(self) -> int:
        node = self._node
        return node.engine.status().applied if node is not None else 0

    @property
    def votes(self) -> bool:
        """Whether the node considers itself a voter."""
        node = self._node
        return node is not None and node.engine.status().votes

    @property
    def replica_id(self) -> str:
        """The id of its data directory; "" while no process has the directory open."""
        replica = self._replica
        return replica.replica_id if replica is not None else ""

    @property
    def log_end(self) -> int | None:
        """The last index of its Raft log, or None while it is not participating in the cluster."""
        replica = self._replica
        return replica._storage.directory.journal[-1][1] if replica is not None and replica.status.formed else None

    @property
    def _replica(self) -> Replica | None:
        node = self._node
        return node.engine._replica if node is not None else None

    @property
    def _node(self) -> RunningNode | None:
        return self.manager._node if self.manager is not None and self.host.alive else None
