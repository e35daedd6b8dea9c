"""`Queries`: the methods of `ResourceManager` that answer from the node's own state, without asking other nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from pydrm.config.config import Config
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.built_in import BuiltIn
from pydrm.manager.definitions import checked_id
from pydrm.manager.dispatch import RunsElsewhere, forward_to_node
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.views.history import history_of, watch
from pydrm.manager.views.rows import AssignmentView, assignment_views, audit_rows, defined_resource, resource_rows
from pydrm.manager.views.status import status_of
from pydrm.manager.views.why import why_of
from pydrm.results import ClusterStatus, Explanation, HistoryEntry, ReleaseRow, ResourceRow
from pydrm.system.clock import Clock

# How often a worker of a web server asks the one that is the node for news.
_LOOK_AGAIN_S = 0.25


class Queries:
    """The answers are as new as this node's state, which may lag behind the cluster."""

    _part = ""
    _built_in: BuiltIn
    _clock: Clock
    _config: Config
    _node: RunningNode | None
    # Raises Unavailable if no node runs.
    _running: Callable[[], RunningNode]

    @forward_to_node
    def get(self, id: str) -> Resource | None:
        """Return the definition of a resource; None if there is none, or it is being removed."""
        return defined_resource(self._node.engine.state, checked_id(id)) if self._node is not None else None

    @forward_to_node
    def assignments(self) -> list[AssignmentView]:
        """Return the assignment of each resource: its holder, state and token."""
        return assignment_views(self._node.engine.state, fenced=self._fenced()) if self._node is not None else []

    def holds(self, id: str | Resource) -> bool:
        """Return whether this node holds a resource now, under a valid lease. It need not be open yet."""
        id = id.id if isinstance(id, Resource) else id
        return self._node is not None and self._node.agent.holds(id)

    @forward_to_node
    def resources(self) -> list[ResourceRow]:
        """Return all resources, sorted by id, as this node knows them."""
        return resource_rows(self._node.engine.state, fenced=self._fenced()) if self._node is not None else []

    @forward_to_node
    def history(
        self, id: str | None = None, *, after: int | None = None, since: float | None = None
    ) -> list[HistoryEntry]:
        """
        Return the history of the resource *id*, or of all, the oldest entry first, as this node knows it.

        The cluster keeps the newest 50 entries of each resource, and 20,000 in all. It begins when protocol 2 is in
        force.

        Args:
            after: Only entries with a higher `number`. If some of these are not kept any more, one entry tells that.
            since: Only entries from this time on, in seconds since the epoch.
        """
        return history_of(self._node.engine.state, id, after=after, since=since) if self._node is not None else []

    async def watch(self, id: str | None = None, *, after: int | None = None) -> AsyncIterator[HistoryEntry]:
        """
        Yield new entries of the history of the resource *id*, or of all, until you stop it.

        Args:
            after: The `number` of the last entry that you have seen, also if that was at another node. None: begin now.
        """
        while True:
            try:
                node = self._running()
                break
            except RunsElsewhere as error:
                seen = await error.worker.history(id, after)
            for entry in seen:
                if after is not None:
                    yield entry
                after = entry["number"]
            after = after or 0
            await self._clock.sleep(_LOOK_AGAIN_S)
        async for entry in watch(lambda: node.engine.state, id, after=after, clock=self._clock):
            yield entry

    @forward_to_node
    def why(self, id: str) -> Explanation:
        """
        Explain which node holds the resource *id* and why, why it is not open, and how to change that.

        Raises:
            ClusterRefused: There is no such resource (reason "not-found").
            Unavailable: This manager does not run.
        """
        return why_of(self._running().engine.state, id, fenced=self._fenced())

    @forward_to_node
    def audit(self) -> list[ReleaseRow]:
        """Return the releases by force, the oldest first. The cluster keeps the newest 1,000."""
        return audit_rows(self._node.engine.state) if self._node is not None else []

    @forward_to_node
    def status(self) -> ClusterStatus:
        """Return how this node sees its cluster, as JSON values; `pydrm status --json` prints them."""
        return status_of(self._config, self._node, self._built_in.counts, now=self._clock.now())

    def _fenced(self) -> str:
        """Return the name of this node if it has closed everything because its lease is over; or ""."""
        is_fenced = self._node is not None and not self._node.lease.valid(self._clock.now())
        return self._config.node if is_fenced else ""
