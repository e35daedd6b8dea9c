"""
`SourceKind`: the kind that fetches a list at an interval and keeps the cluster in agreement with it.

A list that cannot be fetched or is implausible changes nothing. The source shows as "retrying" with the reason. After
this node has failed to fetch for `max_retry`, the run ends with an error, and the agent may give the source to another
node.
"""

from __future__ import annotations

from collections.abc import Callable

from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.hold import Hold
from pydrm.agent.reports.backoff import Backoff
from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.rate_limit_key import held_back_as
from pydrm.sources.fetching import Origin
from pydrm.sources.plugin import PluginOrigin
from pydrm.sources.sync import DefinitionMaker, SourceSync
from pydrm.system.clock import Clock, Random

BACKOFF_CAP_S = 60.0


class SourceKind:
    """
    Args:
        origin: Where the list comes from.
        cluster: Returns the access to the cluster. Called only while a source is held.
    """

    def __init__(
        self, origin: Origin, intake: DefinitionMaker, cluster: Callable[[], Cluster], *, clock: Clock, random: Random
    ) -> None:
        self._origin = origin
        # A fetched list takes effect through the log, which refuses old tokens. A class of the app's may do more.
        self.only_guarded_sockets = not isinstance(origin, PluginOrigin)
        self._intake = intake
        self._cluster = cluster
        self._clock = clock
        self._random = random

    def validate(self, resource: Resource) -> None:
        self._origin.check(resource)

    def held_back_as(self, resource: Resource) -> str:
        return held_back_as(resource)

    async def run(self, hold: Hold) -> None:
        options = self._origin.check(hold.resource)
        fetcher = self._origin.fetcher(hold)
        holding = SourceSync(hold, options, fetcher, self._intake, self._cluster(), self._clock)
        try:
            await holding.live(self._backoff(options.poll_s))
        finally:
            await fetcher.close()

    def _backoff(self, poll_s: float) -> Backoff:
        """Return a backoff whose longest delay is *poll_s*, but at least 1 s and at most `BACKOFF_CAP_S`."""
        return Backoff(self._random, base_s=0.5, cap_s=max(1.0, min(poll_s or BACKOFF_CAP_S, BACKOFF_CAP_S)))
